package fabricenv

import (
	"strconv"
	"strings"

	"kvferry/transport/rdma/verbs"
)

// A variable belongs to another library. parse reports whether a value is usable. The libraries take "auto", "all"
// or -1 for their default, which says nothing about the fabric.
type variable struct {
	name  string
	parse func(text string) (number int, ok bool)
}

// Each list holds the variables for one setting, of which only the first with a usable value counts. Mori's have
// Mori's own order. NCCL's come last, because they are meant for other traffic than caches.
var (
	deviceVariables = []variable{{"MORI_RDMA_DEVICES", list}, {"MC_TE_FILTERS", list}, {"UCX_NET_DEVICES", list}, {"NCCL_IB_HCA", list}}
	gidVariables    = []variable{{"MORI_IB_GID_INDEX", decimal}, {"MC_GID_INDEX", decimal}, {"UCX_IB_GID_INDEX", decimal}, {"NCCL_IB_GID_INDEX", anyBase}}
	classVariables  = []variable{
		{"MORI_IO_TC_DISABLE", zeroIfOn}, {"MORI_IO_TC", decimal}, {"MORI_RDMA_TC", decimal},
		{"MC_IB_TC", decimal}, {"UCX_IB_TRAFFIC_CLASS", decimal}, {"NCCL_IB_TC", anyBase},
	}
	levelVariables     = []variable{{"MORI_IO_SL", decimal}, {"MORI_RDMA_SL", decimal}, {"MC_IB_SL", decimal}, {"UCX_IB_SL", decimal}, {"NCCL_IB_SL", anyBase}}
	partitionVariables = []variable{{"MC_PKEY_INDEX", decimal}, {"UCX_IB_PKEY", anyBase}, {"NCCL_IB_PKEY_VALUE", anyBase}, {"NCCL_IB_PKEY", anyBase}}
)

func list(text string) (int, bool) { return 0, text != "" && text != "all" }

func decimal(text string) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 16)
	return int(n), err == nil
}

func anyBase(text string) (int, bool) {
	n, err := strconv.ParseUint(text, 0, 16)
	return int(n), err == nil
}

// zeroIfOn reads the switch with which Mori sends caches in class 0, whatever its other variables say.
func zeroIfOn(text string) (int, bool) { return 0, text == "1" }

// Value is the usable value of a variable. The zero Value means that there is none.
type Value struct {
	Variable string
	Number   int
	text     string
}

func (v Value) isSet() bool   { return v.Variable != "" }
func (v Value) isNCCLs() bool { return strings.HasPrefix(v.Variable, "NCCL_") }

// Followed reports whether "kvferry run" takes the value unless its own setting is given.
func (v Value) Followed() bool { return v.isSet() && !v.isNCCLs() }

// TrafficClass returns the traffic class that the other libraries are given.
func TrafficClass(getenv func(string) string) Value {
	return first(getenv, classVariables, func(n int) bool { return verbs.Config{TrafficClass: n}.Check() == nil })
}

// ServiceLevel returns the service level that the other libraries are given.
func ServiceLevel(getenv func(string) string) Value {
	return first(getenv, levelVariables, func(n int) bool { return verbs.Config{ServiceLevel: n}.Check() == nil })
}

func anyNumber(int) bool { return true }

// first returns the first usable value of some variables.
func first(getenv func(string) string, variables []variable, inRange func(int) bool) Value {
	for _, v := range variables {
		text := strings.TrimSpace(getenv(v.name))
		n, ok := v.parse(text)
		if ok && inRange(n) && !setForEachGPU(getenv, v.name) {
			return Value{v.name, n, text}
		}
	}
	return Value{}
}

// Getenv returns a function like os.Getenv for a list of NAME=VALUE.
func Getenv(environ []string) func(string) string {
	return func(name string) string {
		for _, entry := range environ {
			if value, ok := strings.CutPrefix(entry, name+"="); ok {
				return value
			}
		}
		return ""
	}
}
