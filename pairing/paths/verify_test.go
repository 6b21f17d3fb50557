package paths

import (
	"strings"
	"testing"

	"kvferry/messages"
)

func TestWhichPairsAreVerified(t *testing.T) {
	engine := func(verify string, onGPU bool, provider string, require ...string) Memory {
		p, err := Parse(nil, require, verify, nil)
		if err != nil {
			t.Fatal(err)
		}
		return Read([]*messages.Region{{}, {Verify: p.Verifies(onGPU), Keys: []*messages.RegionKey{{Provider: provider}}}})
	}
	host, card, gpu := engine("", false, "tcp"), engine("auto", false, Card), engine("", true, "tcp")
	for n, c := range []struct {
		source, target Memory
		sameHost       bool
		want           string
	}{
		{host, host, true, HostMemory},
		{host, host, false, ""},
		{host, card, false, ""},
		{host, engine("off", false, "tcp"), false, "decode: the setting verify is off"},
		{card, card, true, HostMemory},
		{card, card, false, ""},
		{engine("", false, EFA), engine("", false, EFA), false, ""},
		{card, engine("", false, EFA), false, ""},
		{gpu, host, true, ""},
		{host, gpu, false, ""},
		{host, engine("all", false, "tcp"), true, ""},
		{engine("auto", false, "tcp", "verified"), host, true, ""},
		{Memory{}, gpu, false, ""},
		{engine("off", true, Card), engine("all", true, Card), false, "prefill: the setting verify is off"},
		{gpu, Read([]*messages.Region{{Verify: messages.Verify_VERIFY_ALL, Unsummed: "no Triton"}}), false, "decode: no Triton"},
	} {
		if got := Unchecked(c.source, c.target, c.sameHost); got != c.want {
			t.Errorf("case %d: got %q, want %q", n, got, c.want)
		}
	}
}

func TestSettingsOfVerificationAreRefusedByName(t *testing.T) {
	for verify, want := range map[string]string{"on": `verify: got "on", want auto, all or off`, "off": "require: got verified, want it only if verify is not off"} {
		if _, err := Parse(nil, []string{"verified"}, verify, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
