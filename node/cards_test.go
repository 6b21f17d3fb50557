package node

import (
	"strings"
	"testing"

	"kvferry/pairing/paths"
	"kvferry/transport/rdma/verbs"
)

func TestWhichProviderForCardsIsTried(t *testing.T) {
	hosts := map[string]map[string]bool{
		"plain": {},
		"roce":  {"mlx5_0": false},
		"p5":    {"efa_0": true, "efa_1": true},
		"p6":    {"efa_0": true, "efa_1": true, "mlx5_0": false},
	}
	for _, c := range []struct {
		host, providers, require, paths, devices string
		certificates                             *TLS
		tried, why                               string
	}{
		{host: "plain", tried: "verbs"},
		{host: "roce", require: "efa", tried: "verbs"},
		{host: "roce", providers: "efa verbs", devices: "mlx5_0", tried: "verbs", why: "rdma-device"},
		{host: "roce", providers: "efa", devices: "mlx5_0", why: "got mlx5_0, want an EFA NIC"},
		{host: "p5", tried: "efa"},
		{host: "p5", devices: "efa_1", tried: "efa efa_1"},
		{host: "p5", devices: "efa_1 efa_9", why: "got efa_9, want an EFA NIC"},
		{host: "p5", devices: "efa_1", providers: "verbs tcp", why: "providers leaves it out"},
		{host: "p5", devices: "efa_1", certificates: &TLS{}, why: "with certificates"},
		{host: "p5", providers: "efa tcp", certificates: &TLS{}, tried: "efa"},
		{host: "p5", require: "efa", certificates: &TLS{}, why: "with certificates"},
		{host: "p5", require: "verbs", why: "require asks for verbs"},
		{host: "p6", tried: "efa verbs"},
		{host: "p6", providers: "verbs efa", require: "tcp verified", tried: "efa verbs"},
		{host: "p6", devices: "mlx5_0 efa_0", tried: "efa efa_0"},
		{host: "p6", devices: "mlx5_0", tried: "verbs", why: "rdma-device"},
		{host: "p6", providers: "verbs tcp", tried: "verbs", why: "providers leaves it out"},
		{host: "p6", require: "verbs", tried: "verbs", why: "require asks for verbs"},
		{host: "p6", require: "direct", tried: "verbs", why: "require asks for the direct path"},
		{host: "p6", paths: "direct", tried: "verbs", why: "paths asks for the direct path"},
		{host: "p6", paths: "direct ring", tried: "efa verbs"},
		{host: "p6", paths: "direct fabric", require: "efa direct", tried: "efa verbs"},
	} {
		config := Config{Bind: "127.0.0.1:0", Providers: strings.Fields(c.providers), Require: strings.Fields(c.require), Paths: strings.Fields(c.paths)}
		config.Certificates = c.certificates
		for name := range strings.FieldsSeq(c.devices) {
			config.Verbs.Devices = append(config.Verbs.Devices, verbs.Pick{Device: name, GID: -1})
		}
		config, err := config.resolve()
		if err != nil {
			t.Fatal(err)
		}
		tried, why := describePlan(config.planCards(hosts[c.host]))
		if tried != c.tried || !strings.Contains(why, c.why) {
			t.Errorf("%+v: got %q, because %q", c, tried, why)
		}
	}
}

func describePlan(plan paths.CardPlan, err error) (tried, why string) {
	if err != nil {
		return "", err.Error()
	}
	var words []string
	if plan.HasEFA && plan.WhyNotEFA == "" {
		words = append([]string{"efa"}, plan.Named...)
	}
	if plan.Verbs {
		words = append(words, "verbs")
	}
	return strings.Join(words, " "), plan.WhyNotEFA
}
