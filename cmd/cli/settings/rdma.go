package settings

import (
	"cmp"
	"fmt"
	"strconv"

	"kvferry/node"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma/verbs"
)

// optionalByte is a number from 0 to 255 for which 0 differs from no value.
type optionalByte struct {
	value int
	given bool
}

func parseOptionalByte(text string) (optionalByte, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	return optionalByte{int(n), true}, err
}

// partitionKey is written in hexadecimal, as sysfs and subnet managers do.
type partitionKey int

// parsePartitionKey also accepts a decimal number, into which YAML tools rewrite a hexadecimal one.
func parsePartitionKey(text string) (partitionKey, error) {
	n, err := strconv.ParseUint(text, 0, 16)
	return partitionKey(n), err
}

func (k partitionKey) String() string {
	if k == 0 {
		return ""
	}
	return fmt.Sprintf("%#x", int(k))
}

// deriveRDMA fills in the fields of the provider's configuration whose zero value differs from the key's.
func (s *Settings) deriveRDMA() {
	v := &s.node.Verbs
	v.TrafficClass = 0
	if s.trafficClass.given {
		v.TrafficClass = cmp.Or(s.trafficClass.value, verbs.TrafficClassZero)
	}
	v.StrictOrdering = !s.relaxedOrdering
}

func (s *Settings) parseDevices() {
	s.node.Verbs.Devices = nil
	for _, text := range s.devices {
		pick, err := verbs.ParsePick(text)
		s.reject("rdma-device", err)
		if err == nil {
			s.node.Verbs.Devices = append(s.node.Verbs.Devices, pick)
		}
	}
}

// Cards returns the settings that decide between verbs and efa, except rdma-device. It reads no further file.
func (s *Settings) Cards() paths.CardSettings {
	c := &s.node
	policy, _ := paths.Parse(c.Paths, c.Require, c.Verify, node.Providers()) // Config reports the error
	return paths.CardSettings{Policy: policy, Providers: c.Providers, Certificates: s.tls.CertFile != ""}
}

// RDMA returns the configuration of the verbs provider, and the problems found so far. Unlike Config, it
// reads no further file.
func (s *Settings) RDMA() (verbs.Config, error) {
	s.parseDevices()
	c := s.derived().node.Verbs
	if err := c.Check(); err != nil {
		s.problems = append(s.problems, s.attribute(err))
		c = verbs.Config{Devices: c.Devices}
	}
	return c, s.Err()
}
