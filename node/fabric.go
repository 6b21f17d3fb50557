package node

import (
	"cmp"
	"os"

	"go.uber.org/zap"

	"kvferry/node/fabricenv"
	"kvferry/transport/rdma/verbs"
)

// warnOfOtherLibraries logs where the variables of other RDMA libraries differ from what c makes the node
// use. It leaves errors to the provider, which meets them too.
func warnOfOtherLibraries(log *zap.Logger, c verbs.Config) {
	if !fabricenv.AnySet(os.Getenv) {
		return
	}
	c.Log = nil
	used, _, err := verbs.Survey(c)
	if err != nil {
		return
	}
	host := fabricenv.Host{Config: c, Used: used}
	if lib, err := verbs.Open(); err == nil {
		devices, _ := verbs.Devices(cmp.Or(c.Sysfs, "/sys"))
		host.Spare = fabricenv.Spare(devices, used, func(c verbs.Choice) bool {
			_, err := lib.Limits(c.Device.Name, c.Port.Number)
			return err == nil
		})
	}
	for _, difference := range host.Differences(os.Getenv) {
		log.Warn("an RDMA setting differs from that of another library", zap.String("why", difference))
	}
}
