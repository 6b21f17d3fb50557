package kv

const (
	// latentPage is the page size, in tokens, that FlashMLA requires, on any engine.
	latentPage = 64
	// compressedPage is the page size for models with one row per 128 tokens. A page must hold
	// whole rows.
	compressedPage = 256
)

// examples lists the published deployments. The DP ranks are assumed to share the TP ranks if the
// source meets two conditions. The TP size must equal the number of GPUs. The DP size must be at
// most the TP size.
var examples = []exampleRow{
	{"sglang-doc-llama", "llama-3.1-8b", sglang, exampleSide{instances: 1}, exampleSide{instances: 1}, "the first example in SGLang's manual: two GPUs on one node"},
	{"sglang-doc-dsv3", "deepseek-v3", sglang, exampleSide{instances: 1, tp: 16, dp: 8, attention: true}, exampleSide{instances: 1, tp: 16, dp: 8, attention: true},
		"from SGLang's manual: two nodes per side"},
	{"sglang-96h100", "deepseek-v3", sglang, exampleSide{instances: 1, tp: 32, dp: 32, attention: true}, exampleSide{instances: 1, tp: 72, dp: 72, attention: true},
		"H100 nodes with 8 GPUs each; one decode instance has 72 ranks"},
	{"deepseek-official", "deepseek-r1", sglang, exampleSide{tp: 32, dp: 32, attention: true}, exampleSide{tp: 144, dp: 144, attention: true},
		"instance sizes that DeepSeek reports for its service, which uses its own engine"},
	{"sglang-ascend-r1-1p1d", "deepseek-r1", sglang, exampleSide{instances: 1, tp: 16, dp: 8, attention: true}, exampleSide{instances: 1, tp: 16, dp: 16, attention: true},
		"16 Ascend dies per side"},
	{"sglang-k3-pp16", "kimi-k3", sglang, exampleSide{instances: 1, pp: 16}, exampleSide{tp: 16},
		"prefill has 16 pipeline stages of one GPU each; decode also runs with TP 8 or 32"},

	{"dynamo-r1-trtllm-gb200", "deepseek-r1", trtllm, exampleSide{instances: 1, tp: 4, dp: 4, attention: true}, exampleSide{instances: 1, tp: 32, dp: 32, attention: true},
		"wide expert parallelism on GB200 GPUs"},
	{"dynamo-r1-sglang", "deepseek-r1", sglang, exampleSide{instances: 1, tp: 8}, exampleSide{instances: 1, tp: 8, dp: 8, attention: true}, "TP at prefill, DP attention at decode, on 16 H200 GPUs"},
	{"dynamo-r1-vllm-hopper", "deepseek-r1", vllm.pages(latentPage), exampleSide{instances: 1, dp: 16}, exampleSide{instances: 1, dp: 16}, "16 DP ranks per side, with one GPU each"},
	{"dynamo-llama70b-mn", "llama-3.3-70b", vllm.pages(128), exampleSide{instances: 1, tp: 8}, exampleSide{instances: 1, tp: 8}, "one node per side"},
	{"dynamo-llama70b-sn", "llama-3.3-70b", vllm, exampleSide{instances: 2, tp: 2}, exampleSide{instances: 1, tp: 4}, "both sides share one node with 8 GPUs"},
	{"dynamo-qwen3-32b-a100", "qwen3-32b", vllm, exampleSide{instances: 2, tp: 2}, exampleSide{instances: 1, tp: 4}, "both sides share one node with 8 A100 GPUs"},
	{"dynamo-gptoss-trtllm", "gpt-oss-120b", trtllm, exampleSide{instances: 1}, exampleSide{instances: 1, tp: 4}, "every second layer has a sliding window"},
	{"dynamo-gptoss-vllm-b200", "gpt-oss-120b", vllm, exampleSide{instances: 2}, exampleSide{instances: 6}, "two prefill GPUs and six decode GPUs"},
	{"dynamo-glm5", "glm-5", sglang, exampleSide{instances: 1, tp: 4, noDraft: true}, exampleSide{instances: 1, tp: 16, dp: 16, attention: true}, "only decode has a draft model"},
	{"dynamo-kimi-k2.5", "kimi-k2.5", trtllm, exampleSide{instances: 3, tp: 4, dp: 4, attention: true}, exampleSide{instances: 3, tp: 4}, "DP attention at prefill, TP at decode"},
	{"dynamo-kimi-k3-gb200", "kimi-k3", vllm, exampleSide{instances: 1, tp: 16}, exampleSide{instances: 1, tp: 16}, "MLA cache and linear-attention state"},
	{"dynamo-dsv4-flash-b200", "deepseek-v4-flash", vllm.pages(compressedPage), exampleSide{instances: 2, tp: 4}, exampleSide{instances: 1, tp: 4},
		"compressed cache; TP 4 is inferred from the four GPUs per worker"},
	{"dynamo-dsv4-pro", "deepseek-v4-pro", vllm.pages(compressedPage), exampleSide{instances: 1, tp: 8}, exampleSide{instances: 1, tp: 8}, "compressed cache; the H200 variant has three decode instances"},
	{"dynamo-qwen3.5-122b", "qwen3.5-122b-a10b", vllm, exampleSide{instances: 1, noDraft: true}, exampleSide{instances: 2, noDraft: true}, "linear attention; the draft model is disabled"},
	{"dynamo-nemotron3-super", "nemotron-3-super-120b-a12b", trtllm, exampleSide{instances: 1, tp: 2}, exampleSide{instances: 1, tp: 2}, "a model with Mamba-2 state"},

	{"llmd-pd", "gpt-oss-120b", vllm, exampleSide{instances: 8}, exampleSide{instances: 2, tp: 4}, "from llm-d's guide to prefill/decode disaggregation"},
	{"llmd-wide-ep", "deepseek-r1", vllm.pages(latentPage), exampleSide{instances: 1, dp: 16}, exampleSide{instances: 1, dp: 16}, "from llm-d's guide to wide expert parallelism"},
	{"llmd-bench-1", "qwen3-32b", vllm.pages(128), exampleSide{instances: 8}, exampleSide{instances: 1, tp: 8}, "benchmark on 16 GPUs: prefill 8 x TP 1, decode 1 x TP 8"},
	{"llmd-bench-2", "qwen3-32b", vllm.pages(128), exampleSide{instances: 4, tp: 2}, exampleSide{instances: 1, tp: 8}, "benchmark on 16 GPUs: prefill 4 x TP 2, decode 1 x TP 8"},
	{"llmd-bench-3", "qwen3-32b", vllm.pages(128), exampleSide{instances: 2, tp: 4}, exampleSide{instances: 1, tp: 8}, "benchmark on 16 GPUs: prefill 2 x TP 4, decode 1 x TP 8"},
	{"llmd-bench-4", "qwen3-32b", vllm.pages(128), exampleSide{instances: 6, tp: 2}, exampleSide{instances: 1, tp: 4}, "benchmark on 16 GPUs: prefill 6 x TP 2, decode 1 x TP 4"},
	{"llmd-bench-5", "qwen3-32b", vllm.pages(128), exampleSide{instances: 4, tp: 2}, exampleSide{instances: 2, tp: 4}, "benchmark on 16 GPUs: prefill 4 x TP 2, decode 2 x TP 4"},
	{"llmd-bench-6", "qwen3-32b", vllm.pages(128), exampleSide{instances: 2, tp: 2}, exampleSide{instances: 3, tp: 4}, "benchmark on 16 GPUs: prefill 2 x TP 2, decode 3 x TP 4"},
	{"aiconf-qwen3-32b", "qwen3-32b", trtllm, exampleSide{instances: 2, tp: 2}, exampleSide{instances: 1, tp: 4}, "one of four replicas that a planner proposes for 32 H200 GPUs"},
	{"mooncake-vllm-bench", "qwen3-8b", vllm, exampleSide{instances: 1, tp: 8}, exampleSide{instances: 1, tp: 8}, "Mooncake's benchmark, which moves 32,768 tokens (4.5 GiB) in 31.65 ms"},
	{"prodstack-pd", "llama-3.1-8b", vllm, exampleSide{instances: 1}, exampleSide{instances: 1}, "from a tutorial: one GPU per side"},

	{"user-glm5.1-pp4", "glm-5.1", sglang, exampleSide{instances: 1, tp: 8, pp: 4}, exampleSide{instances: 1, tp: 8, dp: 8, attention: true},
		"bug report: wrong answers after a few hundred requests (sglang#23020)"},
	{"user-llama70b-p4d1", "llama-3.1-70b", vllm, exampleSide{instances: 3, tp: 4}, exampleSide{instances: 4}, "bug report: decode crashes on the first request (vllm#43523)"},
	{"user-gemma4-p2d4", "gemma-4-26b-a4b", vllm, exampleSide{instances: 2, tp: 2}, exampleSide{instances: 1, tp: 4},
		"bug report: layers with different head counts break the handshake (vllm#50765)"},
	{"user-qwen3.5-p4d8", "qwen3.5-35b-a3b", vllm, exampleSide{instances: 1, tp: 4, page: 32}, exampleSide{instances: 1, dp: 8, page: 16},
		"bug report: different page sizes give wrong answers (vllm#42895); the Qwen3.5 variant is assumed"},
	{"user-qwen3-32b-p2d1", "qwen3-32b", sglang, exampleSide{instances: 1, tp: 2}, exampleSide{instances: 1}, "bug report: crashes under load, unlike MLA models (sglang#15674)"},
}
