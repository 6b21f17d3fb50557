package servers

import (
	"maps"
	"strings"
	"testing"
)

func TestEverySpellingOfACommandMeansTheSame(t *testing.T) {
	const spec = `{"method":"mtp","num_speculative_tokens":3}`
	for e, commands := range map[*engine][]string{
		&vllm: {
			`--model org/m --tensor-parallel-size 4 --kv-cache-dtype fp8 --spec-method mtp --spec-tokens 3`,
			`vllm serve org/m -tp 4 --kv-cache-dtype=fp8 --speculative-config '` + spec + `'`,
			`vllm serve org/m --tp=4 --kv_cache_dtype "fp8" --speculative-config ` + spec + ` --port 8000 > log 2>&1 &`,
			`vllm serve --model=org/m -tp=4 --kv-cache-dtype fp8 --speculative_config={"method": "mtp", "num_speculative_tokens": 3}`,
			`vllm serve org/m -tp 4 --kv-cache-dtype fp8 -sc "{\"method\": \"mtp\", \"num_speculative_tokens\": 3, \"model\": null}"`,
			`vllm serve org/m -tp 4 --kv-cache-dtype fp8 --speculative-config.method mtp -sc.num_speculative_tokens=3`,
			"$ vllm serve org/m \\\r\n\t-tp\u00a04 \\ \n  # --block-size 0, it's wrong\n  --kv-cache-dtype fp8\\\n --speculative-config '{\n \"method\": \"mtp\",\n \"num_speculative_tokens\": 3}'\n",
			`docker run -p 80:80 -n x image vllm serve org/m -tp 2 --tensor-parallel 4 --kv-cache-dtype fp8 --seed -1 -O3 --spec-method mtp --spec-tokens 3`,
			`python3 -m vllm.entrypoints.openai.api_server --model org/m -tp 4 --no-enable-chunked-prefill --kv-cache-dtype fp8 -dpl 2 -sc ` + spec,
			`["--model", "org/m", "-tp", "4", "--kv-cache-dtype", "fp8", "--spec-method=mtp", "--spec-tokens=3"]`,
			`bash -lc "cd /a && exec vllm serve org/m -tp 4 --kv-cache-dtype fp8 --spec-method mtp --spec-tokens 3; echo -tp 8"`,
			`ssh host "srun -n 2 bash -c 'vllm serve org/m -tp 4 --kv-cache-dtype fp8 --spec-method mtp --spec-tokens 3&'"`,
			`command: ["sh", "-c", "vllm serve org/m -tp 4 --kv-cache-dtype fp8 --spec-method mtp --spec-tokens 3|tee log"]`,
			`args: ["--model", "org/m", "-tp", "4", "--kv-cache-dtype", "fp8", "--spec-method=mtp", "--spec-tokens=3"]`,
			"args:\n- |\n  vllm serve org/m -tp 4 --kv-cache-dtype fp8 \\\n  --spec-method mtp --spec-tokens 3 >& log",
			`vllm serve org/m --host $(hostname -I | awk '{print $1}') -tp 4 --x "$(a "b c" -n 1)" &>log --kv-cache-dtype fp8 -sc ` + spec,
			"vllm serve org/m --host `hostname -i | cut -n 1` -tp 4 --kv-cache-dtype fp8 -sc " + spec,
			`vllm serve -tp 4 org/m --kv-cache-dtype fp8 -sc ` + spec,
			`vllm serve --download-dir /a/b --trust-remote-code org/m -tp 4 --kv-cache-dtype fp8 -sc ` + spec,
			`docker run -v /a/b:/c --gpus all vllm/vllm-openai org/m -tp 4 --kv-cache-dtype fp8 -sc ` + spec,
			`args: ["org/m", "-tp", "4", "--kv-cache-dtype", "fp8", "--spec-method=mtp", "--spec-tokens=3"]`,
			"command: [\"vllm\", \"serve\"]\nargs:\n- org/m\n- -tp=4\n- --kv-cache-dtype=fp8\n- -sc=" + spec,
			"if [ \"$ID\" -eq 0 ]; then echo Node: a; echo \"Starting vllm serve here\"\nvllm serve org/m -tp 4 --kv-cache-dtype fp8 -sc " +
				spec + " & vllm bench serve --model other; fi",
			"command: [\"vllm\", \"serve\"]\nargs:\n- |-\n  org/m -tp 4 --kv-cache-dtype fp8 -sc " + spec,
			"- --model\n- org/m\n- -tp\n- \"4\"\n- --kv-cache-dtype=fp8\n- -sc\n- '" + spec + "'",
		},
		&sglang: {
			`--model-path org/m --tp-size 8 --dp-size 2 --enable-dp-attention --speculative-algorithm EAGLE`,
			`python -m sglang.launch_server --model org/m --tp 8 --dp 2 --ep 8 --enable-dp-attention --speculative-algo EAGLE --enable-dp-lm-head`,
			`sglang serve org/m --tensor-parallel-size=8 --data_parallel_size 2 --enable-dp-attention --speculative-algorithm=EAGLE | tee log`,
			`python3 -m kvferry.dynamo.sglang --model-path org/m --tp 8 --dp 2 --speculative-algorithm EAGLE --enable-dp-attention`,
			`python3 -m dynamo.sglang --model-path org/m --tp 8 --dp 2 --speculative-algorithm EAGLE --cuda-graph-bs 1 2 4 --enable-dp-attention &`,
		},
	} {
		want, _, _ := e.parse(commands[0])
		for _, command := range commands {
			got, _, err := e.parse(command)
			delete(got, "launcher")
			delete(got, inContainer)
			if err != nil || len(got) != 5 || !maps.Equal(got, want) {
				t.Errorf("%s:\n got %v, %v\nwant %v", command, got, err, want)
			}
		}
	}
}

func TestTheLastOfAFlagAndItsNegationCounts(t *testing.T) {
	const name = "disable-hybrid-kv-cache-manager"
	for command, want := range map[string]bool{"--X": true, "--no-X": false, "--X --no-X": false, "--no-X --X": true, "--X=False": false, "--X true": true} {
		if v, _, err := vllm.parse(strings.ReplaceAll(command, "X", name)); err != nil || v.on(name) != want {
			t.Errorf("%s: got %v and %v, want %v", command, v, err, want)
		}
	}
}

func TestBadFlagsAreNamed(t *testing.T) {
	for command, want := range map[string]string{
		"-tp eight":                               `-tp is "eight", want a whole number`,
		"-tp $TP":                                 `-tp is "$TP", want a whole number`,
		"-tp 0":                                   `-tp is "0", want a whole number from 1`,
		"-tp -2":                                  `-tp is "-2"`,
		"--block-size 99999999999999999999":       "want a whole number from 1 to 65536",
		"-tp --block-size 16":                     "-tp has no value",
		"--speculative-config {method:mtp}":       "want a JSON object",
		`-sc {"num_speculative_tokens":"few"}`:    `num_speculative_tokens of --speculative-config is "few"`,
		"--served-model-name 'a":                  "a quote is not closed",
		"—tensor-parallel-size 2":                 "typographic dash",
		"--config serve.yaml":                     "give those flags instead",
		"--page-size 64":                          "not a flag of vllm",
		"python -m sglang.launch_server":          "starts sglang, but --engine is vllm",
		"tensor-parallel-size: 2":                 "the YAML key tensor-parallel-size:",
		"args:\n- -tp=2\nenv:\n- name: X":         "the YAML key env:",
		`{"tensor-parallel-size": 2}`:             "and no flag",
		"prefill.sh":                              `got "prefill.sh" and no flag`,
		"vllm serve m $ARGS":                      `got "$ARGS" and no flag`,
		`CMD="vllm serve m -tp 2"; $CMD`:          `got "$CMD" and no flag`,
		`vllm serve m "--block-size 16"`:          "as one word",
		"--port 1 [--block-size, 16]":             "as one word",
		"-tp 2 ['--block-size', '16']":            "as one word",
		`--port 1 "x --block-size 16"`:            "as one word",
		"vllm serve a -tp 2 & vllm serve a":       "two servers",
		"--x " + strings.Repeat(`{"a": `, 20_000): "want a JSON object",
		"--host $(hostname -tp 2":                 "which is not closed",
		"-tp x -pp y":                             "\n-pp is",
	} {
		if _, _, err := vllm.parse(command); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", command, err, want)
		}
	}
}

func TestVariablesAndScriptsAreNamed(t *testing.T) {
	v, skipped, err := sglang.parse("export A=1; B=$C bash start.sh --tp 2 --port ${PORT:-1} $(cat more) `more`")
	if got := strings.Join(skipped, " "); err != nil || v["$A"] != "1" || got != "$(cat more) $C ${PORT:-1} `more` start.sh" {
		t.Errorf("got %v, %q and %v", v, got, err)
	}
}

func FuzzJudge(f *testing.F) {
	f.Add(`vllm serve m -tp 8 -dcp 8 -sc {"method":"mtp"} --no-x \`)
	f.Add(`--tp 3 --dp 65536 --enable-dp-attention --attn-cp-size 65536 --dcp 65536 --pp 65536 --page 65536 --x=' "`)
	f.Fuzz(func(t *testing.T, flags string) {
		for _, e := range engines {
			if v, err := Judge(e.name, "kimi-linear", Command{Flags: flags}, Command{}); err == nil && len(v.Reasons) == 0 && v.Fit != nil && !v.Fit.Compatible() {
				t.Errorf("%s: got no reason, and the caches do not fit", e.name)
			}
		}
	})
}
