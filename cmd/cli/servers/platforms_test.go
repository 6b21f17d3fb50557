package servers

import (
	"slices"
	"strings"
	"testing"

	"kvferry/kv"
)

func TestContainersThatCannotMeetGetAWarning(t *testing.T) {
	const plain, keyed = "docker run --gpus all image", "docker run -e KVFERRY_GOSSIP_KEY_FILE=/key image"
	for _, c := range []struct {
		prefill, decode string
		warns           bool
	}{
		{plain, plain, true},
		{plain, "", true},
		{"", "sudo /usr/bin/podman container run image", true},
		{`ssh host "nerdctl run image`, plain, true},
		{"", "", false},
		{"uv run", "docker exec one", false},
		{keyed, keyed, false},
		{"docker run --env-file settings image", plain, false},
		{"docker run -e KVFERRY_CONTACT_NETWORKS=10.0.0.0/8 image", "KVFERRY_CONTACT_NETWORKS=10.0.0.0/8", false},
		{"docker run -e KVFERRY_ENGINE_SOCKET=/node.sock image", plain, false},
	} {
		for _, e := range engines {
			closing := strings.Repeat(`"`, strings.Count(c.prefill, `"`))
			v, err := Judge(e.name, "qwen3-8b", Command{Flags: c.prefill + " " + e.name + " serve --tp 2" + closing}, Command{Flags: c.decode + " " + e.name + " serve --tp 2"})
			if err != nil {
				t.Fatal(err)
			}
			warns := slices.ContainsFunc(v.Warnings, func(w kv.Reason) bool { return w.Field == "KVFERRY_GOSSIP_KEY_FILE" })
			if warns != c.warns || len(v.Reasons) > 0 {
				t.Errorf("%s, %q and %q: got %v and %v, want a warning: %t", e.name, c.prefill, c.decode, v.Reasons, v.Warnings, c.warns)
			}
		}
	}
}

func TestOnlyAnotherAcceleratorIsRefused(t *testing.T) {
	for _, c := range []struct {
		engine, flags string
		isRefused     bool
	}{
		{"sglang", "--device=xpu", true},
		{"sglang", "docker run --device /dev/davinci0 image sglang serve --device npu", true},
		{"sglang", "--device xpu:0", true},
		{"sglang", "--device mlu", true},
		{"sglang", "--device gcu", true},
		{"sglang", "--device cuda:1", false},
		{"sglang", "docker run --device nvidia.com/gpu=all image --tp 1", false},
		{"sglang", "--device cuda", false},
		{"sglang", "--device cpu", false},
		{"sglang", "docker run --device /dev/kfd image --tp 1", false},
		{"vllm", `--kv-transfer-config '{"kv_buffer_device":"xpu"}'`, true},
		{"vllm", "VLLM_TARGET_DEVICE=tpu vllm serve -tp 1", true},
		{"vllm", "VLLM_TARGET_DEVICE=TPU vllm serve -tp 1", true},
		{"vllm", `VLLM_TARGET_DEVICE=rocm vllm serve --kv-transfer-config '{"kv_buffer_device":"cpu"}'`, false},
	} {
		v, err := Judge(c.engine, "qwen3-8b", Command{Flags: c.flags}, Command{Flags: c.flags})
		if err != nil {
			t.Fatal(err)
		}
		isRefused := slices.ContainsFunc(v.Reasons, func(r kv.Reason) bool { return strings.Contains(r.Text, "supports only NVIDIA's and AMD's") })
		if isRefused != c.isRefused {
			t.Errorf("%s %s: got %v, want a refusal: %t", c.engine, c.flags, v.Reasons, c.isRefused)
		}
	}
}

func TestACommandThatNamesCUDAsIPCLearnsTheVariableForNVLink(t *testing.T) {
	const ipc = "UCX_TLS=rc,cuda_copy,cuda_ipc "
	for _, c := range []struct {
		prefill, decode string
		warns           bool
	}{
		{ipc, ipc, true},
		{"", ipc, true},
		{ipc + "KVFERRY_PATHS=default,peer", ipc, true},
		{ipc + "KVFERRY_PATHS=default,peer", "MC_INTRANODE_NVLINK=1", false},
		{ipc + "UCX_CUDA_IPC_ENABLE_MNNVL=y", ipc + "UCX_CUDA_IPC_ENABLE_MNNVL=y", false},
		{ipc + "KVFERRY_VERIFY=off", ipc, false},
		{ipc + "KVFERRY_CONFIG=node.yaml", ipc, false},
		{"UCX_TLS=^tcp,cuda_ipc", "UCX_TLS=rc,cuda_copy", false},
	} {
		for _, e := range engines {
			v, err := Judge(e.name, "qwen3-8b", Command{Flags: c.prefill + " " + e.name + " serve"}, Command{Flags: c.decode + " " + e.name + " serve"})
			if err != nil {
				t.Fatal(err)
			}
			warns := slices.ContainsFunc(v.Warnings, func(w kv.Reason) bool {
				return strings.Contains(w.Text, "NVLink") && strings.Contains(w.Text, "KVFERRY_PATHS=default,peer")
			})
			if warns != c.warns || len(v.Reasons) > 0 {
				t.Errorf("%s, %q and %q: got %v and %v, want a warning: %t", e.name, c.prefill, c.decode, v.Reasons, v.Warnings, c.warns)
			}
		}
	}
}
