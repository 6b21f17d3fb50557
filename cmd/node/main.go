// Command node is the same program as cmd/kvferry, for builds that use this path.
package main

import "kvferry/internal/cli"

// version replaces the release's number if it is set with -ldflags -X.
var version string

func main() { cli.Main(version) }
