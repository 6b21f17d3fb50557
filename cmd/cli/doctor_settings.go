package cli

import (
	"fmt"
	"slices"

	"github.com/spf13/pflag"

	"kvferry/cmd/cli/settings"
	"kvferry/node/fabricenv"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma/verbs"
)

func (f *doctorFlags) getenv(name string) string {
	return fabricenv.Getenv(f.environ)(name)
}

// readSettings returns the configuration that a node would have in this environment, with the ports of
// --device.
func (r *doctorResult) readSettings(f *doctorFlags) (c verbs.Config, cards paths.CardSettings, err error) {
	loaded := settings.Load(pflag.NewFlagSet("", pflag.ContinueOnError), f.environ)
	cards = loaded.Cards()
	c, err = loaded.RDMA()
	if err != nil {
		r.Warnings = append(r.Warnings, "a node would not start: "+err.Error())
	}
	c.Sysfs = f.sysfs
	if len(f.devices) == 0 {
		return c, cards, nil
	}
	if c.Devices, err = parsePicks(f.devices); err != nil {
		return c, cards, fmt.Errorf("--%w", err)
	}
	return c, cards, nil
}

// survey returns the ports that a node would use, and records its warnings about ports and how the variables of other libraries differ.
// wanted and unwanted are the choice from sysfs alone, which explains the ports if the survey fails.
func (r *doctorResult) survey(lib limiter, c verbs.Config, devices []verbs.Device, wanted []verbs.Choice, unwanted []verbs.Pass,
	getenv func(string) string,
) ([]verbs.Choice, []verbs.Pass) {
	c.Log = func(level verbs.Level, text string) {
		if level == verbs.Warn {
			r.Warnings = append(r.Warnings, text)
		}
	}
	used, passed, err := lib.Survey(c)
	if err != nil {
		return nil, slices.Concat(unwanted, passAll(wanted, err.Error()), passed)
	}
	spare := fabricenv.Spare(devices, used, func(c verbs.Choice) bool {
		_, err := lib.Limits(c.Device.Name, c.Port.Number)
		return err == nil
	})
	r.Warnings = append(r.Warnings, fabricenv.Host{Config: c, Used: used, Spare: spare}.Differences(getenv)...)
	return used, passed
}

func passAll(ports []verbs.Choice, why string) (passed []verbs.Pass) {
	for _, c := range ports {
		passed = append(passed, verbs.Pass{Name: c.Name(), Why: why})
	}
	return passed
}
