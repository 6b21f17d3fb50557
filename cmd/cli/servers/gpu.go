package servers

import (
	"fmt"
	"slices"
	"strings"
)

// family is a generation of cards whose engines store a cache alike.
type family string

const (
	ampere    family = "Ampere or Ada"
	hopper    family = "Hopper"
	blackwell family = "Blackwell"
	cdna3     family = "MI300"
	cdna4     family = "MI350"
)

// DefaultGPU is assumed if neither side names its card.
const DefaultGPU = "h100"

var families = []struct {
	family
	cards string
}{
	{ampere, "a100 a800 a10 l4 l40s"},
	{hopper, "h100 h200 h20 h800 gh200"},
	{blackwell, "b200 b300 gb200 gb300"},
	{cdna3, "mi300x mi308x mi325x"},
	{cdna4, "mi350x mi355x"},
}

// otherDevices lists the engines' names for accelerators that KVFerry does not support. Any other value may be one of Docker's --device.
var otherDevices = []string{"xpu", "npu", "hpu", "tpu", "musa", "mlu", "gcu", "mps"}

// otherDevice returns the refusal of a flag or a variable that names such an accelerator.
func otherDevice(key string) refusal {
	isOther := func(s *server) bool {
		kind, _, _ := strings.Cut(strings.ToLower(s.values[key]), ":")
		return slices.Contains(otherDevices, kind)
	}
	return refusal{key, isOther, "cuda or cpu: KVFerry supports only NVIDIA's and AMD's GPUs, and CPUs"}
}

// familyOf returns the family of a card, which may be named as by its driver: NVIDIA H100 80GB HBM3.
func familyOf(gpu string) (family, error) {
	var all []string
	for _, f := range families {
		for card := range strings.FieldsSeq(f.cards) {
			for word := range strings.FieldsFuncSeq(strings.ToLower(gpu), func(r rune) bool { return strings.ContainsRune(" -_", r) }) {
				if word == card {
					return f.family, nil
				}
			}
			all = append(all, card)
		}
	}
	return "", fmt.Errorf("is %q, want one of %s", gpu, strings.Join(all, ", "))
}

func (f family) amd() bool { return f == cdna3 || f == cdna4 }

// is says, for a message, whether f is a given family.
func (f family) is(other family) string {
	if f != other {
		return "another than " + string(other)
	}
	return string(f)
}

// platform names the cards whose kernels have the same orders.
func (f family) platform() string {
	if f.amd() {
		return "AMD " + string(f)
	}
	return "NVIDIA"
}

// fp8 returns the 8-bit type that engines choose for the name fp8_e4m3.
func (f family) fp8() string {
	if f == cdna3 {
		return "fp8_e4m3fnuz"
	}
	return "fp8_e4m3"
}
