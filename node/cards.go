package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strconv"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/pairing/paths"
	"kvferry/transport/efa"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// planCards decides between efa and verbs. isEFA has an entry for each RDMA device of the host.
func (c *Config) planCards(isEFA map[string]bool) (paths.CardPlan, error) {
	settings := paths.CardSettings{Policy: c.paths, Certificates: c.Certificates != nil}
	if !c.defaultProviders {
		settings.Providers = c.Providers
	}
	var named []string
	for _, pick := range c.Verbs.Devices {
		named = append(named, pick.Device)
	}
	plan := settings.Plan(isEFA, named)
	if plan.Misnamed != "" {
		return plan, fmt.Errorf(`verbs devices: got %s, want an EFA NIC of this host; "kvferry doctor" lists them`, plan.Misnamed)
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
	if plan.HasEFA || !plan.Verbs {
		p, why := s.node.listenEFA(plan)
		if why == nil {
			return s.note(paths.EFA, p, nil)
		}
		s.node.env.Recorder.SetUnstarted(paths.EFA, why.Error())
		if plan.WhyNotEFA == "" || !plan.Verbs { // otherwise the settings have chosen verbs
			err = s.note(paths.EFA, nil, why)
		}
	}
	if err != nil || !plan.Verbs {
		return err
	}
	p, err := s.node.listenVerbs()
	return s.note(paths.Card, p, err)
}

func (n *Node) listenEFA(plan paths.CardPlan) (rdma.Provider, error) {
	if plan.WhyNotEFA != "" {
		return nil, errors.New(plan.WhyNotEFA)
	}
	c := &n.config
	cards, err := efa.Open(efa.Config{Sysfs: c.Verbs.Sysfs, Devices: plan.Named, Log: c.cardLog(paths.EFA)})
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
