package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// disposableHost prepares a new mount and network namespace, so that an installation leaves no trace on
// this machine. The network has the addresses that the example joins.
const disposableHost = `
for dir in /run /var/log /usr/local/bin; do mount -t tmpfs -o mode=755 none $dir; done
cp -a /etc /run/etc
mount --bind /run/etc /etc
ip link set lo up
ip link add eth0 type veth peer name eth1
for n in 0 1; do ip address add 10.0.0.$((n+1))/24 dev eth$n; ip link set eth$n up; done
export SYSTEMD_OFFLINE=1
`

// startService does what systemd would do with the enabled unit, and waits for the engine socket.
const startService = `
setting() { sed -n "s/^$1=//p" /etc/systemd/system/multi-user.target.wants/kvferry.service; }
user=$(setting User)
install -d -o $user /run/$(setting RuntimeDirectory)
cd /
setpriv --reuid $user --regid $user --clear-groups --reset-env $(setting ExecStart) &
until [ -S /run/kvferry/engines.sock ]; do kill -0 $!; sleep 0.1; done
kill $!
wait $!
`

func TestTheServiceInstallsAndStartsAsDocumented(t *testing.T) {
	extent.Long(t, "builds the program")
	if out, err := exec.Command("unshare", "-mn", "sh", "-ec", disposableHost+"systemctl --version").CombinedOutput(); err != nil {
		t.Skipf("needs root, namespaces, iproute2 and systemd: %v: %s", err, out)
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "kvferry")
	shell(t, root, program, `go build -o "$KVFERRY" ./cmd/kvferry; ln -s "$PWD/examples" `+dir)
	install, _, _ := strings.Cut(regexp.MustCompile(`(?s)\nuseradd .*`).FindString(read(t, "docs/operating.md")), "```")
	install = strings.Replace(install, " --now", "", 1) // systemd is not running, so startService starts the node
	if err := os.WriteFile(filepath.Join(dir, "script"), []byte(disposableHost+install+startService), 0o600); err != nil {
		t.Fatal(err)
	}
	shell(t, dir, program, "head -c 32 /dev/urandom | base64 >gossip.key; unshare -mn sh -ex script")
}
