// Command kvferry carries KV caches from prefill to decode engines. Run "kvferry help" for
// its commands.
package main

import "kvferry/cmd/cli"

// version replaces the release's number if it is set with -ldflags -X.
var version string

func main() { cli.Main(version) }
