package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/transport/rdma"
)

// request is a command from the sender to the receiver. The comment on a field begins with the values
// of Do that use the field.
type request struct {
	Do          string
	Provider    string       // listen
	TLS         *credentials // listen: nil for plaintext
	Connections int          // listen, loop
	Pool        uint64       // open
	Spec        Spec         // loop, clear, check
	First       int          // check: the first write that landed
	Landed      int          // check: the number of writes that landed
	Bytes       uint64       // check: total bytes landed since open
}

// Values of request.Do.
const (
	doOpen   = "open"   // create the pool
	doListen = "listen" // add a provider
	doLoop   = "loop"   // serve the raw loop
	doClear  = "clear"  // clear the sample of a layout
	doCheck  = "check"  // verify the sample
	doUsage  = "usage"  // report the CPU time used
)

// answer is the reply to one request.
type answer struct {
	Error    string
	Endpoint []byte
	Region   rdma.RegionID
	Grant    rdma.GrantID
	Address  string
	Checked  uint64
	Wrong    uint64
	CPU      time.Duration
}

// peer is the sender's handle on the receiver.
type peer interface {
	ask(request) (answer, error)
	close() error
}

// process is a receiver in a child process.
type process struct {
	*agent.Child[request, answer]
	ctx context.Context
}

// Failure implements agent.Reply.
func (a answer) Failure() string { return a.Error }

// startProcess starts a command that calls Serve. The process is killed when ctx ends.
func startProcess(ctx context.Context, command []string) (peer, error) {
	p, err := agent.Exec(exec.CommandContext(ctx, command[0], command[1:]...))
	if err != nil {
		return nil, fmt.Errorf("start the receiver: %w", err)
	}
	return &process{agent.NewChild[request, answer](receiverName, p), ctx}, nil
}

func (p *process) ask(o request) (answer, error) {
	ctx, cancel := context.WithTimeout(p.ctx, answerWait)
	defer cancel()
	return p.Ask(ctx, o)
}

func (p *process) close() error {
	if err := p.Close(killWait); p.ctx.Err() == nil {
		return err
	}
	return nil // the cancellation killed the process
}

// Serve runs the receiver of a measurement. It reads requests from in and writes answers to out, until
// in ends.
func Serve(in io.Reader, out io.Writer) error {
	r := newReceiver(openProvider)
	defer r.close()
	requests, answers := json.NewDecoder(in), json.NewEncoder(out)
	for {
		var o request
		if err := requests.Decode(&o); err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		a, err := r.ask(o)
		if err != nil {
			a = answer{Error: err.Error()}
		}
		if err := answers.Encode(&a); err != nil {
			return err
		}
	}
}
