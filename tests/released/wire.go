package released

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// definitions is a protobuf file or message.
type definitions interface {
	Enums() protoreflect.EnumDescriptors
	Messages() protoreflect.MessageDescriptors
}

// Messages returns the messages and enums of a protobuf file, with the number and type of each field.
func Messages(in definitions) (all []Name) {
	for i := range in.Enums().Len() {
		enum := in.Enums().Get(i)
		for j := range enum.Values().Len() {
			value := enum.Values().Get(j)
			all = append(all, Name{In: string(enum.FullName()), Name: string(value.Name()), Is: fmt.Sprint("= ", value.Number())})
		}
	}
	for i := range in.Messages().Len() {
		message := in.Messages().Get(i)
		all = append(all, Name{In: string(message.FullName()), Name: "(message)", Is: "itself"})
		for j := range message.Fields().Len() {
			f := message.Fields().Get(j)
			all = append(all, Name{In: string(message.FullName()), Name: string(f.Name()), Is: fieldType(f)})
		}
		all = append(all, Messages(message)...)
	}
	return all
}

func fieldType(f protoreflect.FieldDescriptor) string {
	is := f.Kind().String()
	switch {
	case f.Message() != nil:
		is = string(f.Message().FullName())
	case f.Enum() != nil:
		is = string(f.Enum().FullName())
	}
	switch {
	case f.Cardinality() == protoreflect.Repeated:
		is = "repeated " + is
	case f.HasOptionalKeyword():
		is = "optional " + is
	case f.ContainingOneof() != nil:
		is += " in " + string(f.ContainingOneof().Name())
	}
	return fmt.Sprintf("%s = %d", is, f.Number())
}

var label = regexp.MustCompile(`(\w+)="([^"]*)"`)

// Metrics returns the kvferry_ metrics of a scrape, with their types, labels and label values. It omits the
// values of the labels in open, which depend on the deployment.
func Metrics(scrape string, open ...string) (all []Name) {
	metric := ""
	for line := range strings.Lines(scrape) {
		if declared, ok := strings.CutPrefix(strings.TrimSpace(line), "# TYPE "); ok {
			var kind string
			if metric, kind, _ = strings.Cut(declared, " "); strings.HasPrefix(metric, "kvferry_") {
				all = append(all, Name{In: metric, Name: "metric", Is: kind})
			}
		}
		if !strings.HasPrefix(line, "kvferry_") {
			continue
		}
		for _, m := range label.FindAllStringSubmatch(line, -1) {
			all = append(all, Name{In: metric, Name: "{" + m[1] + "}", Is: "label"})
			if !slices.Contains(open, m[1]) {
				all = append(all, Name{In: metric, Name: "{" + strings.ReplaceAll(m[0], " ", "%20") + "}", Is: "value"})
			}
		}
	}
	return all
}
