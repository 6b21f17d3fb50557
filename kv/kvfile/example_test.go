package kvfile_test

import (
	"fmt"
	"log"

	"kvferry/kv"
	"kvferry/kv/kvfile"
)

func Example() {
	prefill, err := kvfile.Parse("prefill.yaml", []byte(`
model: llama-3.1-8b
parallel: {tp: 2, pp: 2}
page_tokens: 16
`))
	if err != nil {
		log.Fatal(err)
	}
	decode, err := kvfile.ParseShort(prefill.Model, "tp=4,page=64,layout=hnd")
	if err != nil {
		log.Fatal(err)
	}
	fit := kv.MatchDeployments(prefill, decode, 1024, 256) // pages per pool
	fmt.Println("compatible:", fit.Compatible())
	// Output: compatible: true
}

func ExampleParse_errors() {
	_, err := kvfile.Parse("decode.yaml", []byte("model: qwen3-8b\nparallel: {tp: 0}\npage_tokens: many\n"))
	fmt.Println(err)
	// Output:
	// decode.yaml:2: parallel.tp: is 0, want 1 to 2147483647
	// decode.yaml:3: page_tokens: is "many", want a whole number
}
