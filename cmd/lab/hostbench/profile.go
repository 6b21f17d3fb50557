package hostbench

import "github.com/google/pprof/profile"

// hostLabel is the key of the profiler's label that names a goroutine's host.
const hostLabel = "host"

// engines is the label of the made-up engines, whose work does not count.
const engines = "engines"

// sample is a stack that the profiler has seen.
type sample struct {
	host      string   // "" for the runtime's own work
	functions []string // the innermost first
	count     uint64
}

// readProfile returns the samples of a CPU profile that this process has written.
func readProfile(zipped []byte) (samples []sample, err error) {
	p, err := profile.ParseData(zipped)
	if err != nil {
		return nil, err
	}
	for _, seen := range p.Sample {
		s := sample{count: uint64(seen.Value[0])}
		if hosts := seen.Label[hostLabel]; len(hosts) > 0 {
			s.host = hosts[0]
		}
		for _, l := range seen.Location {
			for _, line := range l.Line {
				s.functions = append(s.functions, line.Function.Name)
			}
		}
		samples = append(samples, s)
	}
	return samples, nil
}
