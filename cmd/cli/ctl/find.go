package ctl

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"al.essio.dev/pkg/shellescape"

	"kvferry/actors/observe/status"
	"kvferry/internal/smallfile"
)

const (
	addressVariable = "KVFERRY_ADDRESS"
	tokenVariable   = "KVFERRY_HTTP_TOKEN_FILE"

	// httpPortOffset is the distance from a node's gossip port to its default HTTP port.
	httpPortOffset = 4
)

// host describes where to look for the nodes of this host.
type host struct {
	standard string // the HTTP address of a node with default settings
	folder   string // where python/kvferry/node/keeper.py lists the nodes that serving engines have started
}

func thisHost() host {
	return host{"127.0.0.1:7950", filepath.Join(os.TempDir(), fmt.Sprintf("kvferry-%d", os.Getuid()))}
}

// localNode is a node of this host. The name is empty if only the address is known.
type localNode struct{ name, address string }

func (n localNode) listens() bool {
	conn, err := net.DialTimeout("tcp", n.address, answerWait)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// nodes returns the node at the standard address, if there is one, and the nodes of serving engines.
func (h host) nodes() []localNode {
	nodes := h.engineNodes()
	listed := slices.ContainsFunc(nodes, func(n localNode) bool { return n.address == h.standard })
	if standard := (localNode{address: h.standard}); !listed && standard.listens() {
		return slices.Insert(nodes, 0, standard)
	}
	return nodes
}

func (h host) engineNodes() (nodes []localNode) {
	info, err := os.Lstat(h.folder)
	if err != nil || !info.IsDir() || info.Mode().Perm()&0o077 != 0 || int(info.Sys().(*syscall.Stat_t).Uid) != os.Getuid() {
		return nil // another user could have written the files
	}
	files, _ := os.ReadDir(h.folder)
	for _, file := range files {
		if name, ok := strings.CutSuffix(file.Name(), ".node"); ok {
			if address := readNodeFile(filepath.Join(h.folder, file.Name())); address != "" {
				given, _ := smallfile.Read(filepath.Join(h.folder, name+".name")) // without it, the name of the file serves
				nodes = append(nodes, localNode{cmp.Or(string(given), name), address})
			}
		}
	}
	return nodes
}

// readNodeFile returns the HTTP address for a file that holds a process ID and a gossip address. It
// returns "" unless the file is locked, which it is as long as its serving engine runs.
func readNodeFile(path string) string {
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()
	text, _ := io.ReadAll(io.LimitReader(file, smallfile.BytesMost))
	fields := strings.Fields(string(text))
	if len(fields) < 2 || syscall.Flock(int(file.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil {
		return ""
	}
	gossip, err := netip.ParseAddrPort(fields[1])
	if err != nil {
		return ""
	}
	return fmt.Sprintf("127.0.0.1:%d", gossip.Port()+httpPortOffset)
}

func (o *options) givenAddress() string { return cmp.Or(o.address, os.Getenv(addressVariable)) }

// anyNode returns a client for a query. Any node will do, because each answers for its whole cluster.
func (o *options) anyNode() (*client, error) {
	if address := o.givenAddress(); address != "" {
		return o.newClient(address)
	}
	for _, n := range o.host.nodes() {
		if n.listens() {
			return o.newClient(n.address)
		}
	}
	return nil, o.host.errNoNode()
}

// target returns the node that the flags choose.
func (o *options) target() (localNode, error) {
	if address := o.givenAddress(); address != "" {
		return localNode{address: address}, nil
	}
	return o.host.choose(o.node)
}

// oneNode returns a client for a change. It fails if the choice of node is ambiguous.
func (o *options) oneNode(ctx context.Context) (*client, error) {
	target, err := o.target()
	if err != nil {
		return nil, err
	}
	c, err := o.newClient(target.address)
	if err != nil {
		return nil, err
	}
	c.node = ""
	self, err := get[status.Node](ctx, c, "node", nil)
	if want := cmp.Or(o.node, target.name, self.Name); err == nil && self.Name != want {
		return nil, fmt.Errorf("the node at %s is %s, want %s: give that node's --address", target.address, self.Name, want)
	}
	return c, err
}

// choose returns the node with the given name, or else the host's only node. If a name is given but not
// found, it tries the node at the standard address, whose name is unknown. The caller checks the name.
func (h host) choose(name string) (localNode, error) {
	nodes := h.nodes()
	if len(nodes) == 0 {
		return localNode{}, h.errNoNode()
	}
	var choices []string
	for _, n := range nodes {
		switch n.name {
		case "":
			choices = append(choices, "--address "+shellescape.Quote(n.address))
		case name:
			return n, nil
		default:
			choices = append(choices, "--node "+shellescape.Quote(n.name))
		}
	}
	if len(nodes) == 1 || name != "" && nodes[0].name == "" {
		return nodes[0], nil
	}
	return localNode{}, fmt.Errorf("%d nodes run on this host; choose one with %s", len(nodes), strings.Join(choices, " or "))
}

func (h host) errNoNode() error {
	return fmt.Errorf(`no node answers at %s, and none was found for this user's serving engines; set --address or %s to the address after "inspect this node" in a server's log, or start one with "kvferry run"`, h.standard, addressVariable)
}
