// Command kvferry carries KV caches from prefill to decode engines. Run "kvferry help" for
// its commands.
package main

import "kvferry/internal/cli"

// version is set with -ldflags -X by release builds, such as that of the Python package.
var version string

func main() { cli.Main(version) }
