package kvfile

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

func TestTheCaseOfAKeyDoesNotMatter(t *testing.T) {
	want, err := Parse("lower.yaml", []byte(everything))
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range regexp.MustCompile(`\w+:\s`).FindAllStringIndex(everything, -1) {
		key := strings.ToUpper(everything[at[0]:at[1]])
		got, err := Parse("upper.yaml", []byte(everything[:at[0]]+key+everything[at[1]:]))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("with %q at byte %d: got %+v and error %v, want the same deployment", key, at[0], got, err)
		}
	}
}
