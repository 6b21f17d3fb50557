package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/internal/efa"
	"kvferry/internal/paths"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// cardPlan says how a node starts its one provider for RDMA cards.
type cardPlan struct {
	hasEFA    bool
	whyNotEFA string   // the setting that rules it out
	named     []string // EFA's cards in rdma-device
	verbs     bool     // verbs is tried unless efa starts
}

// planCards decides between efa and verbs. isEFA has an entry for each RDMA device of the host.
func (c *Config) planCards(isEFA map[string]bool) (plan cardPlan, err error) {
	hasOthers := false
	for _, is := range isEFA {
		plan.hasEFA = plan.hasEFA || is
		hasOthers = hasOthers || !is
	}
	for _, pick := range c.Verbs.Devices {
		if isEFA[pick.Device] {
			plan.named = append(plan.named, pick.Device)
		}
	}
	settings := paths.CardSettings{Policy: c.paths, Certificates: c.Certificates != nil}
	settings.OtherDevices = len(c.Verbs.Devices) > 0 && len(plan.named) == 0
	if !c.defaultProviders {
		settings.Providers = c.Providers
	}
	plan.whyNotEFA = settings.WhyNotEFA()
	suitsVerbs := !plan.hasEFA || settings.OtherDevices || hasOthers && len(plan.named) == 0
	plan.verbs = suitsVerbs && slices.Contains(c.Providers, paths.Card)
	if plan.verbs { // it checks the names itself
		return plan, nil
	}
	for _, pick := range c.Verbs.Devices {
		if _, known := isEFA[pick.Device]; !known || settings.OtherDevices {
			return plan, fmt.Errorf(`verbs devices: got %s, want an EFA card of this host; "kvferry doctor" lists them`, pick.Device)
		}
	}
	return plan, nil
}

// deviceKinds reports for each RDMA device of the host whether it is EFA's. It leaves errors to the providers, which meet them too.
func deviceKinds(sysfs string) map[string]bool {
	devices, _ := verbs.Devices(cmp.Or(sysfs, "/sys"))
	isEFA := map[string]bool{}
	for _, d := range devices {
		isEFA[d.Name] = efa.Is(d)
	}
	return isEFA
}

// startCards starts efa or verbs, or neither.
func (s *starter) startCards() error {
	c := &s.node.config
	plan, err := c.planCards(deviceKinds(c.Verbs.Sysfs))
	if err != nil {
		return err
	}
	if plan.hasEFA || !plan.verbs {
		p, why := s.node.listenEFA(plan)
		if why == nil {
			return s.note(paths.EFA, p, nil)
		}
		s.node.env.Recorder.SetUnstarted(paths.EFA, why.Error())
		if plan.whyNotEFA == "" || !plan.verbs { // otherwise the settings have chosen verbs
			err = s.note(paths.EFA, nil, why)
		}
	}
	if err != nil || !plan.verbs {
		return err
	}
	p, err := s.node.listenVerbs()
	return s.note(paths.Card, p, err)
}

func (n *Node) listenEFA(plan cardPlan) (rdma.Provider, error) {
	if plan.whyNotEFA != "" {
		return nil, errors.New(plan.whyNotEFA)
	}
	c := &n.config
	cards, err := efa.Open(efa.Config{Sysfs: c.Verbs.Sysfs, Devices: plan.named, Log: c.cardLog(paths.EFA)})
	if err != nil {
		return nil, err
	}
	host, advertised := c.bindHost, c.verbsAddr
	if c.DataAddress != "" && c.AdvertiseVerbs == "" { // its sockets carry what is no ring
		host, advertised.host = c.dataHost, c.dataAddr.host
	}
	return tcp.ListenEFA(n.tcpConfig(host, c.VerbsPort, advertised), cards)
}

func (n *Node) listenVerbs() (rdma.Provider, error) {
	c := &n.config
	v := c.Verbs
	v.Bind = net.JoinHostPort(c.bindHost, strconv.Itoa(c.VerbsPort))
	v.AdvertiseHost, v.AdvertisePort = c.verbsAddr.host, c.verbsAddr.port
	v.Log = c.cardLog(paths.Card)
	warnOfOtherLibraries(c.Log, v)
	return verbs.Listen(v)
}

var verbsLevels = map[verbs.Level]zapcore.Level{verbs.Debug: zap.DebugLevel, verbs.Info: zap.InfoLevel, verbs.Warn: zap.WarnLevel}

func (c *Config) cardLog(provider string) func(verbs.Level, string) {
	if c.Verbs.Log != nil {
		return c.Verbs.Log
	}
	return func(l verbs.Level, text string) { c.Log.Log(verbsLevels[l], text, zap.String("provider", provider)) }
}
