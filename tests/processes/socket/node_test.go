package socket

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/node"
)

// nodeConfig configures a node process.
type nodeConfig struct {
	Name, Socket string
	Join         []string
}

// runNode is the main function of a node process. It shuts down cleanly when its input ends.
func runNode(in io.Reader, out io.Writer) error {
	var c nodeConfig
	input := json.NewDecoder(in)
	if err := input.Decode(&c); err != nil {
		return err
	}
	core := zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(os.Stderr), zap.InfoLevel)
	ctx := context.Background()
	n, err := node.Start(ctx, node.Config{Name: c.Name, Bind: "127.0.0.1:0", Join: c.Join, EngineSocket: c.Socket, Log: zap.New(core)})
	if err != nil {
		return err
	}
	fmt.Fprintln(out, n.GossipAddress())
	var rest any
	_ = input.Decode(&rest) // io.EOF
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return n.Close(ctx)
}

// nodeProcess is a running node.
type nodeProcess struct {
	*process
	nodeConfig
	gossip string
}

// startNode starts a node that joins others.
func startNode(t *testing.T, name string, join ...*nodeProcess) *nodeProcess {
	t.Helper()
	c := nodeConfig{Name: name, Socket: filepath.Join(t.TempDir(), name)}
	for _, j := range join {
		c.Join = append(c.Join, j.gossip)
	}
	return runNodeProcess(t, c)
}

func runNodeProcess(t *testing.T, c nodeConfig) *nodeProcess {
	t.Helper()
	n := &nodeProcess{process: start(t, "node", c.Name), nodeConfig: c}
	if err := json.NewEncoder(n.in).Encode(c); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(n.out).ReadString('\n')
	if err != nil {
		t.Fatalf("node %s does not start: %v: %s", c.Name, err, n.errors.String())
	}
	n.gossip = strings.TrimSpace(line)
	return n
}

// close shuts the node down cleanly.
func (n *nodeProcess) close() {
	n.t.Helper()
	_ = n.in.Close()
	if err := n.wait(); err != nil {
		n.t.Errorf("node %s did not shut down cleanly: %v", n.Name, err)
	}
}

// memory returns how many descriptors and mappings of shared memory the node has.
func (n *nodeProcess) memory() (descriptors, mappings int) {
	n.t.Helper()
	proc := fmt.Sprintf("/proc/%d/", n.cmd.Process.Pid)
	fds, err := os.ReadDir(proc + "fd")
	if err != nil {
		n.t.Fatal(err)
	}
	for _, fd := range fds {
		if to, err := os.Readlink(proc + "fd/" + fd.Name()); err == nil && strings.HasPrefix(to, "/memfd:") {
			descriptors++
		}
	}
	maps, err := os.ReadFile(proc + "maps")
	if err != nil {
		n.t.Fatal(err)
	}
	return descriptors, strings.Count(string(maps), "/memfd:")
}

// leaked waits until the node's shared memory is back to the given counts. It returns "", or a
// description of the leak.
func (n *nodeProcess) leaked(descriptors, mappings int) string {
	n.t.Helper()
	for deadline := time.Now().Add(patience / 2); ; time.Sleep(10 * time.Millisecond) {
		d, m := n.memory()
		if d <= descriptors && m <= mappings {
			return ""
		}
		if time.Now().After(deadline) {
			return fmt.Sprintf("node %s has %d descriptors and %d mappings of shared memory, %d and %d before", n.Name, d, m, descriptors, mappings)
		}
	}
}
