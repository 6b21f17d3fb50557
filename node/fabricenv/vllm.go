package fabricenv

import "strings"

// vLLM looks up the card of a worker's GPU in the first variable, and writes it to the variables that the second lists.
const (
	vllmMapping   = "VLLM_GPU_NIC_PCIE_MAPPING" // GPU=CARD,... with PCI addresses
	vllmVariables = "VLLM_NIC_SELECTION_VARS"   // NAME[:SUFFIX],...
)

// MappedGPUs returns the PCI addresses of the GPUs to which vLLM's mapping gives a card.
func MappedGPUs(getenv func(string) string) (gpus []string) {
	for entry := range strings.SplitSeq(getenv(vllmMapping), ",") {
		if gpu, _, ok := strings.Cut(entry, "="); ok {
			gpus = append(gpus, strings.TrimPrefix(strings.ToLower(strings.TrimSpace(gpu)), "0x"))
		}
	}
	return gpus
}

// setForEachGPU reports whether vLLM gives a variable another value in each worker. A node inherits that of one worker,
// which says nothing about the other GPUs.
func setForEachGPU(getenv func(string) string, variable string) bool {
	for entry := range strings.SplitSeq(getenv(vllmVariables), ",") {
		if name, _, _ := strings.Cut(strings.TrimSpace(entry), ":"); name == variable {
			return len(MappedGPUs(getenv)) > 0
		}
	}
	return false
}
