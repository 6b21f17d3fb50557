// Package release says which build of KVFerry is running.
package release

import (
	"runtime/debug"
	"sync"
)

// Number is the release. pyproject.toml reads it from this line. A program's build may replace it; see cli.Main.
var Number = "0.14.0"

// stamped is the commit, set with -ldflags -X by the build of the Python package.
var stamped string

// commitDigits is the length of a commit in Go's pseudo-versions, and in the stamp of the Python package.
const commitDigits = 12

// Commit returns the commit of the sources, with "-dirty" if they had changes, or "" if the build did not record it.
var Commit = sync.OnceValue(func() string {
	if info, ok := debug.ReadBuildInfo(); ok && stamped == "" {
		return commitOf(info)
	}
	return stamped
})

func commitOf(info *debug.BuildInfo) string {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	commit := settings["vcs.revision"]
	if info.Main.Path != "kvferry" || len(commit) < commitDigits { // in a host program, the commit is the host's
		return ""
	}
	if settings["vcs.modified"] == "true" {
		return commit[:commitDigits] + "-dirty"
	}
	return commit[:commitDigits]
}
