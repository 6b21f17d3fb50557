package kvfile

import (
	"strings"
	"testing"

	"kvferry/kv"
)

// everything is a file that uses nearly every field.
const everything = `model:
  id: hybrid
  revision: "2"
  components:
    - {name: k, kind: paged, layers: 0-2,5, heads: 4, head_bytes: 8, dtype: bf16}
    - {name: swa, kind: paged, layers: 3-3, heads: 2, head_bytes: 4, dtype: fp8_e4m3, window: 128}
    - {name: c4, kind: paged, layers: 1-1, heads: 1, head_bytes: 6, dtype: uint8, row_tokens: 4, layout: "layer,page,row,head", page_align: 64}
    - {name: c4.open, kind: slot, layers: 1-1, heads: 1, head_bytes: 4, dtype: f32, row_tokens: 4, slot_rows: 4}
    - {name: conv.q, kind: slot, layers: 4-4, heads: 2, head_bytes: 2, dtype: f16, slot_rows: 3, tensor: conv}
    - {name: conv.v, kind: slot, layers: 4-4, heads: 4, head_bytes: 2, dtype: f16, slot_rows: 3, tensor: conv}
    - {name: draft, kind: paged, layers: 61-61, heads: 2, head_bytes: 4, dtype: bf16, optional: true}
parallel: {tp: 4, pp: 2, dp: 2, cp: 2, cp_split: pages, dp_attention: true}
pp_layers: [2, 4]
page_tokens: 16
page_align: 576
slots: 3
layout: page,layer,row,head
`

// minimal is a typical file. Its model has only two components: the attention keys and values.
const minimal = `model:
  id: my-model
  components:
    - {name: k, kind: paged, layers: 32, heads: 8, head_bytes: 256, dtype: bf16}
    - {name: v, kind: paged, layers: 32, heads: 8, head_bytes: 256, dtype: bf16}
parallel: {tp: 2, pp: 2, dp: 1}
pp_layers: [15, 17]
page_tokens: 16
layout: nhd
`

// deploymentSeeds returns valid and invalid files for the seed corpus.
func deploymentSeeds() []string {
	seeds := []string{validFile, asJSON, minimal, everything}
	for _, change := range [][2]string{
		{"cp_split: pages", "cp_split: tokens"}, {"cp_split: pages", "cp_split: copies"}, {"cp_split: pages", "cp_split: none"},
		{"dp_attention: true", "dp_attention: 1"}, {"dp: 2, cp", "dp: 3, cp"},
		{"layout: page,layer,row,head", "layout: hnd"}, {"layout: page,layer,row,head", "layout: part,layer,page,head,row"},
		{"layout: page,layer,row,head", "layout: row,page,layer,head"}, {"layout: page,layer,row,head", "layout: page,page,row,head"},
		{"window: 128", "window: 2147483647"}, {"window: 128", "window: 1e300"}, {"window: 128", "window: 18446744073709551616"},
		{"head_bytes: 8", "head_bytes: 2147483646"}, {"page_tokens: 16", "page_tokens: 2147483647"}, {"page_align: 576", "page_align: 2147483647"},
		{"page_align: 64", "page_align: 2147483647"}, {"row,head\", page", "row\", page"}, {"dtype: f16, slot_rows: 3, tensor: conv}", "dtype: f16, slot_rows: 3, tensor: conv, layout: hnd}"},
		{"slots: 3", "slots: 2147483647"}, {"slot_rows: 4", "slot_rows: 65536"}, {"slot_rows: 4", "slot_rows: 65537"}, {"row_tokens: 4, layout", "row_tokens: 3, layout"},
		{"tp: 4", "tp: 2147483647"}, {"pp: 2", "pp: 2147483647"}, {"[2, 4]", "[2147483647, 2147483647]"}, {"[2, 4]", "[6]"}, {"[2, 4]", "[]"},
		{"0-2,5", "16383"}, {"0-2,5", "0-16383"}, {"0-2,5", "0-2,2"}, {"0-2,5", "5-2"}, {"0-2,5", "-1"},
		{"name: conv.v", "name: conv.q"}, {"tensor: conv}", "tensor: k}"}, {"slot_rows: 3, tensor", "slot_rows: 2, tensor"}, {"layers: 4-4, heads: 2", "layers: 3-4, heads: 2"},
		{"kind: slot", "kind: paged"}, {"window: 128", "window: 128, slot_rows: 2"}, {"slots: 3", "slots: 3\nslots: 4"}, {"optional: true", "optional: maybe"},
	} {
		seeds = append(seeds, strings.Replace(everything, change[0], change[1], 1))
	}
	for _, key := range []string{"engine", "model", "parallel", "pp_layers", "page_tokens", "layout", "page_align", "slots"} {
		other := strings.ToUpper(key) // keys are case-insensitive
		seeds = append(seeds, other+": {x: 1}\n", other+": [[]]\n", other+": x\n"+other+": x\n")
	}
	return seeds
}

// fieldsOfFile lists the field names and file-level messages. Every error must contain one of them.
var fieldsOfFile = []string{
	"engine", "model", "parallel", "pp_layers", "page_tokens", "layout", "page_align", "slots",
	"name", "kind", "layers", "heads", "head_bytes", "dtype", "optional", "row_tokens", "window", "slot_rows", "tensor", "components",
	"yaml:", "file is empty", "one document", "more errors",
}

// Every rejection names the file, and either a field or a file-level problem such as the encoding.
// Every accepted deployment can be laid out and matched, or gives a reason that names a field.
func FuzzDeployment(f *testing.F) {
	for _, s := range deploymentSeeds() {
		f.Add([]byte(s))
	}
	for _, s := range []string{"\x94", "PK\x03\x04", "%PDF-1.7", "model:\n\tid: m\n  revision: r\n"} { // not deployments at all
		f.Add([]byte(s))
	}
	for _, text := range []string{minimal, everything} {
		if _, err := Parse("seed", []byte(text)); err != nil {
			f.Fatal(err)
		}
	}
	plain, err := Parse("plain", []byte(validFile))
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		d, err := Parse("f", text)
		if err != nil {
			for _, e := range each(err) {
				if text, here := strings.CutPrefix(e.Error(), "f:"); !here || !namesOne(text) {
					t.Fatalf("an error that names no field: %v", e)
				}
			}
			return
		}
		if tooMany(d) {
			return
		}
		i, reasons := d.Instance(4)
		if (i == nil) == (len(reasons) == 0) {
			t.Fatalf("instance %v and reasons %v", i, reasons)
		}
		self, other := kv.MatchDeployments(d, d, 4, 4), kv.MatchDeployments(d, plain, 4, 4)
		if i != nil && !self.Compatible() {
			t.Fatalf("it has an instance and does not work with itself: %v", self.Reasons())
		}
		for _, r := range append(append(reasons, self.Reasons()...), other.Reasons()...) {
			if r.Field == "" || r.Text == "" {
				t.Fatalf("a reason lacks its field or text: %+v", r)
			}
		}
		kv.MatchDeployments(plain, d, 4, 4).Warnings()
	})
}

// each splits a joined error.
func each(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	return []error{err}
}

func namesOne(text string) bool {
	for _, name := range fieldsOfFile {
		if strings.Contains(text, name) {
			return true
		}
	}
	return false
}

// tooMany reports whether a deployment is too large to fuzz quickly.
func tooMany(d *kv.Deployment) bool {
	tensors := uint64(0)
	for _, c := range d.Model.Components {
		tensors += uint64(len(c.Layers))
	}
	for _, n := range []int{d.TP, d.PP, d.DP, max(1, d.CP)} {
		if tensors *= uint64(n); tensors > 1<<12 {
			return true
		}
	}
	return false
}

const validFile = `model:
  id: m
  revision: "1"
  components:
    - {name: k, kind: paged, layers: 4, heads: 4, head_bytes: 8, dtype: bf16}
    - {name: v, kind: paged, layers: 0-3, heads: 4, head_bytes: 4, dtype: bf16}
parallel: {tp: 2, pp: 2, dp: 1}
pp_layers: [1, 3]
page_tokens: 4
layout: nhd
`

func replace(old, with string) string { return strings.Replace(validFile, old, with, 1) }

const asJSON = "{\"model\":{\"id\":\"m\",\"revision\":\"1\",\"components\":[\n\t{\"name\":\"k\",\"kind\":\"paged\",\"layers\":4,\"heads\":4,\"head_bytes\":8,\"dtype\":\"bf16\"},\n" +
	"\t{\"name\":\"v\",\"kind\":\"paged\",\"layers\":\"0-3\",\"heads\":4,\"head_bytes\":4,\"dtype\":\"bf16\"}]},\n" +
	"\t\"parallel\":{\"tp\":1,\"pp\":1,\"dp\":2},\n\t\"page_tokens\":8,\"layout\":\"hnd\"}\n"

func FuzzDeploymentFile(f *testing.F) {
	f.Add([]byte(validFile))
	f.Add([]byte(asJSON))
	f.Add([]byte(replace("[1, 3]", "&a [*a, 1]")))
	f.Fuzz(func(t *testing.T, text []byte) {
		d, err := Parse("f", text)
		if (d == nil) == (err == nil) {
			t.Fatalf("deployment %v and error %v", d, err)
		}
		if d != nil {
			i, reasons := d.Instance(4)
			if (i == nil) == (len(reasons) == 0) {
				t.Fatalf("instance %v and reasons %v", i, reasons)
			}
		}
	})
}
