package remoting

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func TestConfigErrorsNameTheInvalidField(t *testing.T) {
	system := NewSystem(zap.NewNop())
	for _, c := range []struct {
		config Config
		want   string
	}{
		{Config{}, "bind"},
		{Config{Bind: "127.0.0.1"}, "bind"},
		{Config{Bind: "127.0.0.1:70000"}, "port"},
		{Config{Bind: "0.0.0.0:0"}, "advertise"},
		{Config{Bind: "[::]:0"}, "advertise"},
		{Config{Bind: ":0"}, "advertise"},
		{Config{Bind: "127.0.0.1:0", Advertise: "0.0.0.0:1"}, "advertise"},
		{Config{Bind: "127.0.0.1:0", Advertise: "a:b"}, "advertise"},
		{Config{Bind: "127.0.0.1:0", PeerPrefix: "kvferry"}, "peer prefix"},
		{Config{Bind: "127.0.0.1:0", MessageMax: 10}, "message max"},
		{Config{Bind: "127.0.0.1:0", KeepaliveTime: time.Second}, "keepalive"},
		{Config{Bind: "127.0.0.1:0", TLS: &TLS{CertFile: "/nowhere"}}, "tls"},
		{Config{Bind: "192.0.2.1:1"}, "listen"},
	} {
		if _, err := Start(system, c.config, zap.NewNop()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v, want an error about %q", c.config, err, c.want)
		}
	}
}

func TestTheAddressFollowsBindAndAdvertise(t *testing.T) {
	for _, c := range []struct{ bind, advertise, host, address string }{
		{"127.0.0.1:8090", "", "127.0.0.1", "127.0.0.1:8090"},
		{"127.0.0.1:0", "", "127.0.0.1", "127.0.0.1:5"},
		{"0.0.0.0:0", "10.0.0.1", "0.0.0.0", "10.0.0.1:5"},
		{":0", "node-1", "", "node-1:5"},
		{"0.0.0.0:8090", "node-1:9", "0.0.0.0", "node-1:9"},
		{"[::]:0", "fd00::1", "::", "[fd00::1]:5"},
		{"[::1]:0", "", "::1", "[::1]:5"},
		{"[::]:8090", "[fd00::1]:9", "::", "[fd00::1]:9"},
	} {
		p, err := Config{Bind: c.bind, Advertise: c.advertise}.place()
		if err != nil {
			t.Errorf("%+v: %v", c, err)
			continue
		}
		if got := p.address(5); p.host != c.host || p.port == 0 && got != c.address || p.port != 0 && p.address(p.port) != c.address {
			t.Errorf("%+v: got %s and %s", c, p.host, got)
		}
	}
}

func TestTheFrameworksLogIsWarnOnly(t *testing.T) {
	var b bytes.Buffer
	core := zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(&b), zap.DebugLevel)
	log := slog.New(Handler(zap.New(core))).With("a", 1).WithGroup("g")
	log.Info("each connection")
	log.Error("lost", slog.Int("n", 2))
	if got := b.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, `"level":"warn"`) || strings.Contains(got, "stack") {
		t.Errorf("got %s", got)
	}
	if log.Enabled(context.Background(), slog.LevelInfo) {
		t.Error("info is enabled")
	}
}
