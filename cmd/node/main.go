// Command node is the same program as cmd/kvferry, for builds that use this path.
package main

import "kvferry/internal/cli"

// version is set with -ldflags -X by release builds, such as that of the Python package.
var version string

func main() { cli.Main(version) }
