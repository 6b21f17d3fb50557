package node

import (
	"slices"
	"strings"
	"testing"

	"kvferry/transport/rdma/verbs"
)

func TestConfigErrorsNameTheInvalidSetting(t *testing.T) {
	for name, c := range map[string]struct {
		config Config
		want   []string
	}{
		"no name":        {Config{Bind: "127.0.0.1:0"}, nil},
		"name":           {Config{Name: "a/b"}, []string{"name", "a/b"}},
		"bind":           {Config{Name: "a", Bind: "here"}, []string{"bind", "here", "host:port"}},
		"bind host":      {Config{Name: "a", Bind: "localhost:1"}, []string{"bind", "localhost", "IP"}},
		"bind port":      {Config{Name: "a", Bind: "127.0.0.1:65536"}, []string{"bind", "65536", "65535"}},
		"actor port":     {Config{Name: "a", Bind: "127.0.0.1:65535"}, []string{"actor port", "65536"}},
		"data port":      {Config{Name: "a", DataPort: -1}, []string{"data port", "-1"}},
		"verbs port":     {Config{Name: "a", VerbsPort: 65536}, []string{"verbs port", "65536"}},
		"verbs devices":  {Config{Name: "a", Providers: []string{"tcp"}, Verbs: verbs.Config{Devices: []verbs.Pick{{Device: "mlx5_0", GID: -1}}}}, []string{"verbs", "devices", "tcp"}},
		"verbs":          {Config{Name: "a", Verbs: verbs.Config{TrafficClass: 256}}, []string{"verbs", "traffic class", "256", "0 to 255"}},
		"prefix":         {Config{Name: "a", Embed: Embed{Prefix: "a/b"}}, []string{"prefix", "a/b"}},
		"http":           {Config{Name: "a", HTTP: "8998"}, []string{"http", "8998", "host:port"}},
		"http port":      {Config{Name: "a", HTTP: "127.0.0.1:http"}, []string{"http", "127.0.0.1:http"}},
		"ports in a row": {Config{Name: "a", Bind: "127.0.0.1:65534"}, []string{"data port", "65536", "2 above the bind port"}},
		"advertise":      {Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "http://10.0.0.1"}, []string{"advertise", "http://10.0.0.1", "host:port"}},
		"a wildcard":     {Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "0.0.0.0"}, []string{"advertise", "0.0.0.0", "other nodes can reach"}},
		"a port":         {Config{Name: "a", Bind: "127.0.0.1:0", AdvertiseData: ":99999"}, []string{"advertise data", ":99999", ":port"}},
		"port 0":         {Config{Name: "a", Bind: "127.0.0.1:0", Advertise: ":0"}, []string{"advertise", `":0"`, "1 to 65535"}},
		"actors at 0":    {Config{Name: "a", Bind: "127.0.0.1:0", AdvertiseActors: "127.0.0.1:0"}, []string{"advertise actors", "127.0.0.1:0", "1 to 65535"}},
		"data at 0":      {Config{Name: "a", Bind: "127.0.0.1:0", AdvertiseData: ":00"}, []string{"advertise data", ":00", "1 to 65535"}},
		"verbs at 0":     {Config{Name: "a", Bind: "[::1]:0", AdvertiseVerbs: "[::1]:0"}, []string{"advertise verbs", "[::1]:0", "1 to 65535"}},
		"data address":   {Config{Name: "a", Bind: "127.0.0.1:0", DataAddress: "ib0"}, []string{"data address", "ib0", "IP address"}},
		"loopback data":  {Config{Name: "a", Bind: "10.0.0.1:0", DataAddress: "127.0.0.1"}, []string{"advertise data", "127.0.0.1", "10.0.0.1"}},
		"cluster":        {Config{Name: "a", Cluster: "ä"}, []string{"cluster", "ä"}},
		"provider":       {Config{Name: "a", Bind: "127.0.0.1:0", Providers: []string{"tcp", "ucx"}}, []string{"providers", "ucx", "shm, verbs, efa, tcp"}},
		"provider twice": {Config{Name: "a", Bind: "127.0.0.1:0", Providers: []string{"tcp", "tcp"}}, []string{"providers", "tcp twice"}},
		"checksum":       {Config{Name: "a", Bind: "127.0.0.1:0", Checksum: "md5"}, []string{"checksum", "md5", "sampled"}},
		"valid":          {Config{Name: "a", Bind: "127.0.0.1:0"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := c.config.resolve()
			if c.want == nil {
				if err != nil {
					t.Error(err)
				}
				return
			}
			if err == nil {
				t.Fatal("no error")
			}
			for _, part := range c.want {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("error is %q, want %q in it", err, part)
				}
			}
		})
	}
}

func TestConfigFillsInPorts(t *testing.T) {
	c, err := Config{Name: "a", Bind: "[::1]:7000"}.resolve()
	if err != nil {
		t.Fatal(err)
	}
	if c.ActorPort != 7001 || c.DataPort != 7002 || c.VerbsPort != 7003 || c.Advertise != "::1" || c.actorAddr != (advertisedAddr{"::1", 0}) {
		t.Errorf("got ports %d and %d, advertise %q", c.ActorPort, c.DataPort, c.Advertise)
	}
	c, err = Config{Name: "a", Bind: "127.0.0.1:0", Advertise: "10.0.0.1:99"}.resolve()
	if err != nil {
		t.Fatal(err)
	}
	if c.ActorPort != 0 || c.DataPort != 0 || c.actorAddr.host != "10.0.0.1" {
		t.Errorf("got ports %d and %d, advertised host %q", c.ActorPort, c.DataPort, c.actorAddr.host)
	}
	c, err = Config{Name: "a", Bind: ":7000", Advertise: "10.0.0.1"}.resolve()
	if err != nil || c.Bind != "0.0.0.0:7000" {
		t.Errorf("a bind without a host: gossip listens at %q, %v, want every address", c.Bind, err)
	}
}

// Each port has its own advertised address, and data can use a separate network.
func TestEachPortHasAnAdvertisedAddress(t *testing.T) {
	for _, c := range []struct {
		config                      Config
		gossip, actors, data, verbs string
		listens                     string // the listening host of the tcp provider
	}{
		{Config{Bind: "10.0.0.1:7000"}, "10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.1"},
		{Config{Bind: "10.0.0.1:7000", Advertise: ":80"}, "10.0.0.1:80", "10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.1"},
		{Config{Bind: "0.0.0.0:7000", Advertise: "8.8.8.8:80", AdvertiseActors: ":81", AdvertiseData: ":82", AdvertiseVerbs: "[fd00::1]:83"},
			"8.8.8.8:80", "8.8.8.8:81", "8.8.8.8:82", "[fd00::1]:83", "0.0.0.0"},
		{Config{Bind: "10.0.0.1:7000", DataAddress: "10.1.0.1"}, "10.0.0.1", "10.0.0.1", "10.1.0.1", "10.0.0.1", "10.1.0.1"},
		{Config{Bind: "10.0.0.1:7000", DataAddress: "::", AdvertiseData: "node-1.data"}, "10.0.0.1", "10.0.0.1", "node-1.data", "10.0.0.1", "::"},
	} {
		c.config.Name = "a"
		r, err := c.config.resolve()
		if err != nil {
			t.Error(err)
			continue
		}
		got := []string{r.Advertise, r.actorAddr.String(), r.dataAddr.String(), r.verbsAddr.String(), r.dataHost}
		if want := []string{c.gossip, c.actors, c.data, c.verbs, c.listens}; !slices.Equal(got, want) {
			t.Errorf("%+v: advertised %q, want %q", c.config, got, want)
		}
	}
}
