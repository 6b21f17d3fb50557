package settings

import (
	"fmt"
	"strings"

	"kvferry/node/fabricenv"
	"kvferry/pairing/paths"
)

// linkFaults names what can fail under each path over NVLink.
var linkFaults = map[paths.Path]string{
	paths.Peer:   "NVLink or of prefill's GPU",
	paths.Fabric: "NVLink, of IMEX or of prefill's GPU",
}

// followNVLink adds the paths that other libraries' variables ask for to the default ones.
func (s *Settings) followNVLink(links []fabricenv.Link) {
	c := &s.node
	if len(links) == 0 || len(c.Paths) > 0 || c.Verify == "off" {
		return
	}
	var added, variables []string
	for _, l := range links {
		added, variables = append(added, string(l.Path)), append(variables, l.Variable)
	}
	if len(c.Require) > 0 { // it says which ways are acceptable, and another library's variable must not change that
		for _, l := range links {
			s.Warnings = append(s.Warnings, fmt.Sprintf(
				"%s asks for NVLink, but the path %s stays off because require is given: set KVFERRY_PATHS=direct,ring,%s to use it",
				l.Variable, l.Path, strings.Join(added, ",")))
		}
		return
	}
	c.Paths = append([]string{paths.Defaults}, added...)
	s.origins["paths"] = origin{Source: strings.Join(variables, " and ")}
	for _, l := range links {
		s.Followed = append(s.Followed, Followed{Key: "paths", Value: c.Paths, Source: l.Variable, Risk: fmt.Sprintf(
			"with the path %s, a fault of %s can end the decode server; KVFERRY_PATHS=direct,ring turns it off", l.Path, linkFaults[l.Path])})
	}
}
