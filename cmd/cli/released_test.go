package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"kvferry/actors/observe/status"
	"kvferry/cmd/cli/ctl"
	"kvferry/cmd/cli/settings"
	"kvferry/cmd/lab/bench"
	"kvferry/cmd/lab/clusterbench"
	"kvferry/cmd/lab/demo"
	"kvferry/cmd/lab/hostbench"
	"kvferry/cmd/lab/roombench"
	"kvferry/sim"
	"kvferry/tests/released"
)

// outputs maps each JSON output to the Go type of its objects.
var outputs = map[string]reflect.Type{
	"kvferry bench cluster -o json":    reflect.TypeFor[clusterbench.Result](),
	"kvferry bench engine -o json":     reflect.TypeFor[roombench.EngineResult](),
	"kvferry bench host -o json":       reflect.TypeFor[hostbench.Result](),
	"kvferry bench limits -o json":     reflect.TypeFor[bench.Limits](),
	"kvferry bench monitoring -o json": reflect.TypeFor[roombench.MonitoringResult](),
	"kvferry bench plan -o json":       reflect.TypeFor[benchPlanJSON](),
	"kvferry bench rooms -o json":      reflect.TypeFor[roombench.Result](),
	"kvferry bench transport -o json":  reflect.TypeFor[bench.Transport](),
	"kvferry check -o json":            reflect.TypeFor[checkJSON](),
	"kvferry config print -o json":     reflect.TypeFor[configJSON](),
	"kvferry demo -o json":             reflect.TypeFor[demo.Result](),
	"kvferry doctor -o json":           reflect.TypeFor[doctorResult](),
	"kvferry models -o json":           reflect.TypeFor[modelsJSON](),
	"kvferry plan -o json": reflect.TypeFor[struct {
		Copies []copyJSON `json:"copies"`
	}](),
	"kvferry sim -o json": reflect.TypeFor[simResult](),
	"kvferry sim --trace": reflect.TypeFor[sim.Line](),

	"kvferry members -o json":   reflect.TypeFor[status.Cluster](),
	"kvferry engines -o json":   reflect.TypeFor[status.Cluster](),
	"kvferry pairs -o json":     reflect.TypeFor[status.Cluster](),
	"kvferry rooms -o json":     reflect.TypeFor[status.Rooms](),
	"kvferry room -o json":      reflect.TypeFor[ctl.RoomDetail](),
	"kvferry pages -o json":     reflect.TypeFor[status.Pages](),
	"kvferry events -o json":    reflect.TypeFor[status.Event](),
	"kvferry drain -o json":     reflect.TypeFor[status.Drain](),
	"kvferry leave -o json":     reflect.TypeFor[status.Drain](),
	"kvferry join -o json":      reflect.TypeFor[status.Joined](),
	"kvferry forget -o json":    reflect.TypeFor[status.Forgotten](),
	"kvferry preflight -o json": reflect.TypeFor[status.Check](),
	"kvferry profile -o json":   reflect.TypeFor[ctl.SavedProfile](),
}

func TestReleasedFlagsStay(t *testing.T) {
	released.Check(t, "flags.txt", released.Flags(newRootCommand()), nil)
}

func TestReleasedKeysStay(t *testing.T) {
	var now []released.Name
	for output, of := range outputs {
		now = append(now, released.Keys(output, of)...)
	}
	released.Check(t, "keys.txt", now, nil)
}

// A key counts only under the spellings that a node accepts.
func TestReleasedSettingsStay(t *testing.T) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	settings.AddFlags(flags)
	now := released.Product(t).Variables()
	for i, v := range settings.Load(flags, nil).Values() {
		variable, file := "KVFERRY_"+strings.ToUpper(strings.ReplaceAll(v.Key, "-", "_")), files(t, v.Key+": 1")[0]
		if settings.Load(flags, []string{variable + "=1"}).Values()[i].Source == variable {
			now = append(now, released.Name{In: "variables of nodes", Name: variable, Is: "sets " + v.Key})
		}
		if settings.Load(flags, []string{"KVFERRY_CONFIG=" + file}).Values()[i].Source == file+":1" {
			now = append(now, released.Name{In: "keys of the file in KVFERRY_CONFIG", Name: v.Key, Is: "key"})
		}
	}
	released.Check(t, "settings.txt", now, nil)
}

func TestEveryJSONOutputHasAListedType(t *testing.T) {
	for _, n := range released.Flags(newRootCommand()) {
		if _, ok := outputs[n.In+" -o json"]; n.Name == "--output" && !ok {
			t.Errorf("%s has --output: add the type of its JSON to outputs", n.In)
		}
	}
}

// This test covers fast commands. The tests of demo, sim, config print and the other benchmarks call checkOutput
// themselves. No test calls it for the commands against a running node.
func TestJSONOutputsMatchTheirListedTypes(t *testing.T) {
	for _, command := range []string{
		"kvferry bench plan --tokens 100 -o json",
		"kvferry check --model llama-3.1-8b --prefill tp=2 --decode tp=4 -o json",
		"kvferry check --model llama-3.1-8b --prefill tp=2 --decode tp=3 -o json",
		"kvferry doctor -o json",
		"kvferry models -o json",
		"kvferry plan --model llama-3.1-8b --prefill tp=2 --decode tp=4 --tokens 100 -o json",
	} {
		_, out, _ := kvferry(strings.Fields(command)[1:]...)
		name, _, _ := strings.Cut(command, " --")
		checkOutput(t, strings.TrimSuffix(name, " -o json")+" -o json", out)
	}
}

// checkOutput checks that text has exactly the keys of its type in outputs.
func checkOutput(t *testing.T, output, text string) {
	t.Helper()
	if text == "" {
		t.Errorf("%s: no output", output)
	}
	for d := json.NewDecoder(strings.NewReader(text)); d.More(); {
		var object json.RawMessage
		if err := d.Decode(&object); err != nil {
			t.Fatalf("%s: %v in %s", output, err, text)
		}
		typed := reflect.New(outputs[output]).Interface()
		strict := json.NewDecoder(bytes.NewReader(object))
		strict.DisallowUnknownFields()
		if err := strict.Decode(typed); err != nil {
			t.Errorf("%s does not match its type %v in outputs: %v", output, outputs[output], err)
			return
		}
		again, err := json.Marshal(typed)
		if err != nil {
			t.Fatal(err)
		}
		var got, want any
		if err := errors.Join(json.Unmarshal(object, &got), json.Unmarshal(again, &want)); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s does not match its type %v in outputs: got\n%s\nwant\n%s", output, outputs[output], object, again)
			return
		}
	}
}
