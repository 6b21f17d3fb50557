// Hosts offers package efatest to tests in other languages. It prints JSON.
//
//	hosts FOLDER add p5|p6|small|without-reads [GPU...]
//	hosts FOLDER counters|hold|fail-reads|heal NUMBER
//
// The first form adds a host to the fabric in FOLDER, which it creates if need be. Each GPU is a PCI address.
// It prints the host's Number, Sysfs, GPUs, Cards, Variables and Prefix, as efatest.Host defines them.
// The second form prints the efatest.Counters of each card of a host.
//
// The exit status is 77 if this machine cannot run the stand-in.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"kvferry/tests/support/efatest"
)

var errUsage = errors.New("want FOLDER add p5|p6|small|without-reads [GPU...], or FOLDER counters|hold|fail-reads|heal NUMBER")

func main() {
	err := run(os.Args[1:])
	if err == nil {
		return
	}
	fmt.Fprintf(os.Stderr, "hosts %q: %v\n", os.Args[1:], err)
	if errors.Is(err, efatest.ErrUnavailable) {
		os.Exit(77)
	}
	os.Exit(1)
}

func run(args []string) error {
	if len(args) < 3 {
		return errUsage
	}
	dir, err := filepath.Abs(args[0])
	if err != nil {
		return err
	}
	if args[1] == "add" {
		return add(dir, args[2], args[3:])
	}
	return control(dir, args[1], args[2])
}

func add(dir, kind string, gpus []string) error {
	f, err := efatest.Open(dir)
	if errors.Is(err, fs.ErrNotExist) {
		if err := efatest.Create(dir); err != nil {
			return err
		}
		f, err = efatest.Open(dir)
	}
	if err != nil {
		return err
	}
	kinds := map[string]func(...string) *efatest.Host{"p5": f.P5, "p6": f.P6, "small": f.Small, "without-reads": f.WithoutReads}
	if kinds[kind] == nil {
		return errUsage
	}
	h := kinds[kind](gpus...)
	return json.NewEncoder(os.Stdout).Encode(struct {
		*efatest.Host
		Variables, Prefix []string
	}{h, h.Variables(), h.Prefix()})
}

func control(dir, action, host string) error {
	actions := map[string]func(efatest.Group){
		"counters": func(efatest.Group) {}, "hold": efatest.Group.Hold, "fail-reads": efatest.Group.FailReads, "heal": efatest.Group.Heal,
	}
	number, err := strconv.Atoi(host)
	if err != nil || actions[action] == nil {
		return errUsage
	}
	f, err := efatest.Open(dir)
	if err != nil {
		return err
	}
	var counters []efatest.Counters
	for _, card := range f.CardsOf(number) {
		actions[action](card)
		counters = append(counters, card.Counters())
	}
	if counters == nil {
		return fmt.Errorf("got host %d, want one that was added", number)
	}
	return json.NewEncoder(os.Stdout).Encode(counters)
}
