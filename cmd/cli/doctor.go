package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
	"kvferry/internal/report"
	"kvferry/transport/rdma/verbs"
)

type doctorFlags struct {
	devices []string
	near    string
	output  output
	sysfs   string
	environ []string

	cancelRead bool
}

func newDoctorCommand() *cobra.Command {
	var f doctorFlags
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Show the RDMA devices of this host, and which are used and why",
		Long: `Doctor shows whether libibverbs can be loaded, the locked-memory limit, and every RDMA port
with its state, link, MTU, traffic class and address. It explains why each port is or is not used.

It reads the settings from KVFERRY_* variables and the file in KVFERRY_CONFIG, as a node
does, and takes the same traffic class from Mori's, Mooncake's or UCX's variables. It warns where
their variables or NCCL's differ from the settings, if a named port is down, if a faster port
cannot be opened, and if a GPU shares no PCIe switch with a NIC.

By default, KVFerry uses the fastest of the active ports that it can open. It also uses slower
ports if there are at least four, and together they are as fast as the fastest together.
Seven or more count as one more. Ports that manage NVSwitches stay out.
On InfiniBand it takes the first partition key with full membership, or else the one at index 0.
On RoCE it picks each port's address by these criteria, in order:
  1. The interface is up.
  2. The address is RoCE v2, which can be routed.
  3. The interface does not belong to a container or a bridge.
  4. IPv4 comes before IPv6, and IPv6 before link-local.

On AWS, the provider efa takes the place of verbs, and uses up to eight EFA NICs that can
read. The settings providers, require, paths and tls-cert can rule it out.

--device overrides this choice. --near shows the ports that an engine would use if its memory
were close to a PCI device, such as a GPU, or on a NUMA node.

docs/rdma.md explains how to set up a host and what RDMA errors mean.`,
		Example: `  kvferry doctor
  kvferry doctor --device mlx5_0 --device mlx5_1:1/3 --near 0000:19:00.0 -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if !kernel.IsLinux {
				return fmt.Errorf("doctor examines RDMA, which %w", kernel.ErrNotLinux)
			}
			f.environ = os.Environ()
			return doctor(c.OutOrStdout(), &f, openVerbs)
		},
	}
	flags := c.Flags()
	flags.StringSliceVar(&f.devices, "device", nil, "port to use instead of the automatic choice: DEVICE, DEVICE:PORT or DEVICE:PORT/GID")
	flags.StringVar(&f.near, "near", "", "PCI address, or numa:N")
	f.output.add(c)
	flags.StringVar(&f.sysfs, "sysfs", "/sys", "mount point of sysfs")
	_ = flags.MarkHidden("sysfs")
	flags.BoolVar(&f.cancelRead, "cancel-read", false, "for the selftest: cancel a read of an EFA NIC, and print only the verdict")
	_ = flags.MarkHidden("cancel-read")
	return c
}

// limiter asks the devices for their limits, and which of them a node would use.
type limiter interface {
	Limits(device string, port int) (verbs.Limits, error)
	Survey(verbs.Config) ([]verbs.Choice, []verbs.Pass, error)
	SurveyNear(verbs.Config, verbs.Place) ([]verbs.Choice, string, error)
}

type library struct{ *verbs.Library }

func (library) Survey(c verbs.Config) ([]verbs.Choice, []verbs.Pass, error) { return verbs.Survey(c) }

func (library) SurveyNear(c verbs.Config, at verbs.Place) ([]verbs.Choice, string, error) {
	return verbs.SurveyNear(c, at)
}

func openVerbs() (limiter, error) {
	lib, err := verbs.Open()
	return library{lib}, err
}

type doctorPort struct {
	Name     string      `json:"name"` // DEVICE:PORT
	Driver   string      `json:"driver,omitempty"`
	PCI      string      `json:"pci,omitempty"`
	NUMA     int         `json:"numa"` // -1 if unknown
	State    string      `json:"state"`
	Link     string      `json:"link"`
	Gbps     float64     `json:"gbps"`
	Firmware string      `json:"firmware,omitempty"`
	MTU      int         `json:"mtu,omitempty"`
	Limits   *limitsJSON `json:"limits,omitempty"`
	Error    string      `json:"error,omitempty"` // why Limits is missing
	Used     bool        `json:"used"`
	Why      string      `json:"why"`
	GID      *gidJSON    `json:"gid,omitempty"` // the GID in use
	GIDs     []gidJSON   `json:"gids"`

	TrafficClass *int `json:"traffic_class,omitempty"` // of a RoCE port that is used

	NoGIDTable bool `json:"no_gid_table,omitempty"` // the entry stands for all such ports of its device
}

type limitsJSON struct {
	MaxMRBytes uint64 `json:"max_mr_bytes"`
	MaxMRs     int    `json:"max_mrs"`
	MaxQPs     int    `json:"max_qps"`
	MaxQPWR    int    `json:"max_qp_wr"`
	MaxSGE     int    `json:"max_sge"`
	MaxCQE     int    `json:"max_cqe"`
	MaxMsg     uint32 `json:"max_msg_bytes"`
}

type gidJSON struct {
	Index  int    `json:"index"`
	GID    string `json:"gid"`
	Type   string `json:"type"`
	Family string `json:"family,omitempty"` // RoCE only
	NetDev string `json:"netdev,omitempty"`
	Up     bool   `json:"up"`
}

type doctorResult struct {
	Loaded    bool         `json:"libibverbs"`
	LoadError string       `json:"libibverbs_error,omitempty"`
	Memlock   *uint64      `json:"memlock_bytes"` // nil if unlimited
	Ports     []doctorPort `json:"ports"`
	Used      []string     `json:"used"` // port names, in the order of verbs.Choose
	Near      []string     `json:"near,omitempty"`
	NearWhy   string       `json:"near_why,omitempty"`
	Warnings  []string     `json:"warnings,omitempty"`

	ofEFA []verbs.Choice // the ports that efa uses
}

func doctor(w io.Writer, f *doctorFlags, open func() (limiter, error)) error {
	r, err := examine(f, open)
	if err != nil {
		return err
	}
	if f.cancelRead {
		return json.NewEncoder(w).Encode(tryCancel(f.sysfs, r.ofEFA))
	}
	return f.output.print(w, jsonLines(r), r.write)
}

func examine(f *doctorFlags, open func() (limiter, error)) (*doctorResult, error) {
	r := &doctorResult{Ports: []doctorPort{}, Used: []string{}}
	config, cards, err := r.readSettings(f)
	if err != nil {
		return nil, err
	}
	place, err := placeOf(f)
	if err != nil {
		return nil, err
	}
	devices, err := verbs.Devices(f.sysfs)
	if err != nil {
		return nil, err
	}
	ports, err := choosePorts(devices, config.Devices, cards)
	if err != nil && len(f.devices) == 0 { // whoever has set rdma-device needs to see the ports to correct it
		r.Warnings = append(r.Warnings, fmt.Sprintf("a node would not start: rdma-%v; the ports are shown without this setting", err))
		config.Devices = nil
		ports, err = choosePorts(devices, nil, cards)
	}
	if err != nil {
		return nil, fmt.Errorf("--%w", err)
	}
	if r.Memlock, err = memlock(); err != nil {
		return nil, err
	}
	chosen, passed := ports.chosen, ports.passed
	lib, err := open()
	r.Loaded = err == nil
	if err != nil {
		r.LoadError = err.Error()
		chosen, passed = nil, append(passed, passAll(chosen, "it would be used, but libibverbs cannot be loaded")...)
	} else if ports.byVerbs {
		chosen, passed = r.survey(lib, config, devices, chosen, passed, f.getenv)
	}
	passed = append(passed, ports.whyNoEFA...)
	for i := range devices {
		for _, p := range portsToShow(&devices[i]) {
			r.Ports = append(r.Ports, examinePort(&devices[i], &p, config, chosen, passed, lib, r.Loaded))
		}
	}
	for _, c := range chosen {
		r.Used = append(r.Used, c.Name())
	}
	if ports.byEFA {
		r.ofEFA = chosen
	} else { // switches matter only to the direct path
		r.checkSwitches(f, devices)
	}
	if f.near != "" && r.Loaded {
		near, why := verbs.Near(chosen, place)
		if ports.byVerbs && len(chosen) > 0 {
			near, why, err = lib.SurveyNear(config, place)
		}
		if err != nil {
			return nil, err
		}
		r.NearWhy = why
		for _, c := range near {
			r.Near = append(r.Near, c.Name())
		}
	}
	return r, nil
}

// portsToShow returns a device's ports, with only the first of those without a GID table. A card in switchdev mode has dozens.
func portsToShow(d *verbs.Device) (ports []verbs.Port) {
	shown := false
	for _, p := range d.Ports {
		if !p.NoGIDTable || !shown {
			ports = append(ports, p)
		}
		shown = shown || p.NoGIDTable
	}
	return ports
}

func parsePicks(devices []string) (picks []verbs.Pick, err error) {
	for _, text := range devices {
		p, err := verbs.ParsePick(text)
		if err != nil {
			return nil, err
		}
		picks = append(picks, p)
	}
	return picks, nil
}

// placeOf parses --near.
func placeOf(f *doctorFlags) (verbs.Place, error) {
	none := verbs.Place{NUMA: -1}
	switch number, numa := strings.CutPrefix(f.near, "numa:"); {
	case f.near == "":
		return none, nil
	case numa:
		n, err := strconv.ParseUint(number, 10, 16)
		if err != nil {
			return none, fmt.Errorf("--near is %q, want numa:N with N a NUMA node number, or a PCI address such as 0000:19:00.0", f.near)
		}
		return verbs.Place{NUMA: int(n)}, nil
	}
	path := verbs.PCIPath(f.sysfs, f.near)
	if path == "" {
		return none, fmt.Errorf("--near is %q: this host has no PCI device at this address; want one such as 0000:19:00.0, or numa:N", f.near)
	}
	return verbs.Place{Path: path, NUMA: verbs.PCINode(f.sysfs, f.near)}, nil
}

// memlock returns this process's locked-memory limit, or nil if it is unlimited.
func memlock() (*uint64, error) {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &l); err != nil {
		return nil, fmt.Errorf("read the locked-memory limit: %w", err)
	}
	if l.Cur == math.MaxUint64 {
		return nil, nil
	}
	return &l.Cur, nil
}

func examinePort(d *verbs.Device, p *verbs.Port, config verbs.Config, chosen []verbs.Choice, passed []verbs.Pass, lib limiter, loaded bool) doctorPort {
	r := doctorPort{
		Name: fmt.Sprintf("%s:%d", d.Name, p.Number), Driver: d.Driver, PCI: d.PCI, NUMA: d.NUMA,
		State: p.State, Link: p.Link.String(), Gbps: p.Gbps, GIDs: []gidJSON{}, NoGIDTable: p.NoGIDTable,
	}
	for _, g := range p.GIDs {
		r.GIDs = append(r.GIDs, gidOf(g))
	}
	for _, c := range chosen {
		if c.Name() == r.Name {
			gid := gidOf(c.GID)
			r.Used, r.Why, r.GID = true, c.Why, &gid
			if p.Link == verbs.Ethernet {
				r.TrafficClass = new(config.TrafficClassOf(c))
			}
		}
	}
	for _, x := range passed {
		if x.Name == r.Name && !r.Used {
			r.Why = x.Why
		}
	}
	if !loaded || p.NoGIDTable {
		return r
	}
	l, err := lib.Limits(d.Name, p.Number)
	if err != nil {
		r.Error = err.Error()
		return r
	}
	r.Firmware, r.MTU = l.Firmware, l.MTU
	r.Limits = &limitsJSON{l.MaxMR, l.MaxMRs, l.MaxQP, l.MaxQPWR, l.MaxSGE, l.MaxCQE, l.MaxMsg}
	return r
}

func gidOf(g verbs.GID) gidJSON {
	j := gidJSON{Index: g.Index, GID: g.String(), Type: g.Type.String(), NetDev: g.NetDev, Up: g.Up}
	if g.Type != verbs.TypeIB {
		j.Family = g.Family().String()
	}
	return j
}

// write prints the text output.
func (r *doctorResult) write(w io.Writer) {
	r.writeHost(w)
	for _, warning := range r.Warnings {
		fmt.Fprintf(w, "warning: %s\n", warning)
	}
}

func (r *doctorResult) writeHost(w io.Writer) {
	if r.Loaded {
		fmt.Fprintf(w, "libibverbs: loaded\n")
	} else {
		fmt.Fprintf(w, "libibverbs: %s\n", strings.TrimPrefix(r.LoadError, "verbs: libibverbs "))
	}
	if r.Memlock == nil {
		fmt.Fprintf(w, "locked memory: no limit\n")
	} else {
		fmt.Fprintf(w, "locked memory: at most %s; this must exceed the total size of all registered pools (ulimit -l, LimitMEMLOCK=)\n", report.Bytes(*r.Memlock))
	}
	if len(r.Ports) == 0 {
		fmt.Fprintf(w, "devices: none\n")
		return
	}
	fmt.Fprintf(w, "\n")
	t := newColumns(w, "PORT\tDRIVER\tPCI\tNUMA\tSTATE\tLINK\tGB/S\tMTU\tCLASS\tUSED\tWHY")
	for i := range r.Ports {
		p := &r.Ports[i]
		class := "-"
		if p.TrafficClass != nil {
			class = strconv.Itoa(*p.TrafficClass)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", p.Name, cmp.Or(p.Driver, "-"), cmp.Or(p.PCI, "-"), numberOrDash(p.NUMA, p.NUMA >= 0),
			p.State, p.Link, strconv.FormatFloat(p.Gbps/8, 'g', 4, 64), numberOrDash(p.MTU, p.MTU > 0), class, yesOrNo(p.Used), p.Why)
	}
	t.Flush()
	for i := range r.Ports {
		if p := &r.Ports[i]; p.Error != "" && !strings.Contains(p.Why, p.Error) {
			fmt.Fprintf(w, "%s: %s\n", p.Name, p.Error)
		}
	}
	if len(r.Used) > 0 {
		fmt.Fprintf(w, "\nports used: %s\n", strings.Join(r.Used, ", "))
	} else {
		fmt.Fprintf(w, "\nno port can be used\n")
	}
	if r.NearWhy != "" {
		fmt.Fprintf(w, "near: %s: %s\n", strings.Join(r.Near, ", "), r.NearWhy)
	}
}

func numberOrDash(n int, known bool) string {
	if !known {
		return "-"
	}
	return strconv.Itoa(n)
}
