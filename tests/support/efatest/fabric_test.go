//go:build linux && !kvferry_portable

package efatest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The compiler is a fake that finds only the installed libraries. Each case follows one with the other verdict.
func TestEachFabricLooksForTheLibrariesAgain(t *testing.T) {
	const compiler = `#!/bin/sh
case $1 in
-print-file-name=*) case " $INSTALLED " in *" ${1#*=} "*) echo "/lib/${1#*=}" ;; *) echo "${1#*=}" ;; esac ;;
*) PATH=${PATH#*:} exec cc "$@" ;;
esac`
	folderWith := func(names, content string) string {
		dir := t.TempDir()
		for name := range strings.FieldsSeq(names) {
			err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o700)
			if err != nil {
				t.Fatal(err)
			}
		}
		return dir
	}
	t.Setenv("PATH", folderWith("cc", compiler)+":"+os.Getenv("PATH"))
	const both = "libefa.so.1 libibverbs.so.1"
	for _, c := range []struct{ installed, named, missing string }{
		{"", both, ""},
		{"libibverbs.so.1", "", "libefa.so.1"},
		{both, "", ""},
		{"", "libefa.so.1", "libibverbs.so.1"},
		{"libibverbs.so.1", "libefa.so.1", ""},
	} {
		t.Setenv("INSTALLED", c.installed)
		t.Setenv(librariesVariable, "")
		if c.named != "" {
			t.Setenv(librariesVariable, folderWith(c.named, ""))
		}
		err := Create(t.TempDir())
		isExplained := errors.Is(err, ErrUnavailable) && strings.HasSuffix(err.Error(), c.missing+" is missing: install ibverbs-providers")
		if (c.missing == "" && err != nil) || (c.missing != "" && !isExplained) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
