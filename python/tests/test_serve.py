"""The decisions and the failures of `make serve`. scripts/serve_test.go runs it with the real engine."""

import dataclasses
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from conftest import until
from kvferry.node import program

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "scripts"))

from serve import deployment, environment, interpreter, machine, prepare, processes, progress, question, sglang  # noqa: E402

Failure = progress.Failure
LISTING = "".join(f"GPU-{name}, 580.65.06, 9.0, 81000, Default\n" for name in ("aa11", "aa22", "bb33"))
GPUS = machine.visible_gpus(LISTING, None)
COMPLETE = machine.Machine("x86_64", (2, 36), (13, 0), frozenset({"cc", "c++", "lscpu"}), True, True, GPUS)
PORTS = sglang.Ports(8000, 8001, 1, 2, 3, 4)


def with_one(line="9.0, 81000, Default", **change):
    """Returns a machine with one GPU. line: its compute capability, free MiB and compute mode."""
    return dataclasses.replace(COMPLETE, gpus=machine.visible_gpus(f"GPU-aa11, 580.65.06, {line}\n", None), **change)


GH200, GB200, SPARK = (with_one(f"{line}, Default", processor="aarch64") for line in ("9.0, 97000", "10.0, 189000", "12.1, [N/A]"))


@pytest.mark.parametrize(
    ("listing", "visible", "wanted", "used"),
    [
        (LISTING, None, "", 2),
        (LISTING, "2, 0", "gpu", 2),
        (LISTING, "GPU-bb,GPU-aa1", "", 2),
        (LISTING, None, "cpu", 0),
        (LISTING, "", "", 0),
        (LISTING, "1", "", 1),
        (LISTING, "1", "cpu", 0),
        (LISTING, "0,-1,1", "", 1),
        (LISTING, "0,3", "gpu", 1),
        (LISTING, "GPU-aa,2", "", 0),
        ("NVIDIA-SMI has failed because it couldn't communicate with the NVIDIA driver.\n", None, "", 0),
        ("", None, "", 0),
    ],
)
def test_up_to_two_visible_gpus_are_used(listing, visible, wanted, used):
    found = dataclasses.replace(COMPLETE, gpus=machine.visible_gpus(listing, visible))
    device = machine.choose_device(found, wanted)[0]
    assert (device == "gpu", sglang.shares_gpu(device, found)) == (used > 0, used == 1)


@pytest.mark.parametrize("found", [GH200, GB200, SPARK])
def test_one_gpu_on_arm64_lacks_nothing(found):
    assert machine.choose_device(found, "")[0] == "gpu" and not machine.lacks(found, "gpu")


@pytest.mark.parametrize(
    ("found", "text"),
    [
        (with_one(nvcc=()), "CUDA toolkit: got none"),
        (with_one("6.1, 8000, Default"), "compute capability: got 6.1, want 7.5"),
        (with_one("8.6, 3800, Default"), "memory of the GPU: got 4.0 GB free, want 6.0"),
        (with_one("9.0, 81000, Exclusive_Process"), "nvidia-smi -c DEFAULT"),
    ],
)
def test_cpus_replace_a_single_gpu_that_cannot_serve_if_they_can(found, text):
    device, reason = machine.choose_device(found, "")
    assert device == "cpu" and text in reason
    for stuck, wanted in ((found, "gpu"), (dataclasses.replace(found, processor="aarch64"), "")):
        assert machine.choose_device(stuck, wanted)[0] == "gpu"
        (line,) = machine.lacks(stuck, "gpu")
        assert text in line and ("DEVICE=cpu" in line) == bool(wanted)


@pytest.mark.parametrize(("wanted", "text"), [("gpu", "got no NVIDIA GPU, want one"), ("tpu", "DEVICE: got tpu, want cpu or gpu")])
def test_a_device_that_cannot_be_had_is_refused(wanted, text):
    with pytest.raises(Failure, match=text):
        machine.choose_device(dataclasses.replace(COMPLETE, gpus=()), wanted)


@pytest.mark.parametrize(
    ("change", "devices", "text"),
    [
        ({"programs": {"c++", "lscpu"}}, "cpu gpu", "C compiler"),
        ({"has_venv": False}, "cpu gpu", "python3-venv"),
        ({"glibc": (2, 31)}, "cpu gpu", "glibc: got 2.31, want 2.34"),
        ({"processor": "aarch64"}, "cpu", "processor: got aarch64"),
        ({"programs": {"cc", "c++"}}, "cpu", "util-linux"),
        ({"programs": {"cc", "lscpu"}}, "gpu", "C++ compiler"),
        ({"nvcc": (12, 9)}, "gpu", "CUDA toolkit: got 12.9"),
        ({"has_python_headers": False}, "gpu", "python3-dev; or run make serve DEVICE=cpu"),
        ({"gpus": machine.visible_gpus(LISTING.replace("580", "570"), None)}, "gpu", "driver: got 570, want 580"),
    ],
)
def test_each_missing_prerequisite_is_named(change, devices, text):
    for device in ("cpu", "gpu"):
        lacks = machine.lacks(dataclasses.replace(COMPLETE, **change), device)
        assert [text in line for line in lacks] == [True] * (device in devices)


def test_memory_must_hold_the_servers_and_the_weights():
    machine.check_memory(8 * 10**9, 10**9)
    with pytest.raises(Failure, match=r"got 8\.0 GB available, want 9\.0.*smaller MODEL"):
        machine.check_memory(8 * 10**9, 4 * 10**9)


def test_servers_on_gpus_get_one_each_and_nothing_of_the_cpu():
    prefill, decode, _ = sglang.programs("gpu", COMPLETE, "m", Path("/m"), PORTS, Path("/site"), 8)
    assert "--base-gpu-id" not in prefill.arguments and "--base-gpu-id 1" in " ".join(decode.arguments)
    for server in (prefill, decode):
        assert "--disaggregation-transfer-backend kvferry" in " ".join(server.arguments)
        assert not {"--device", "--dtype", "--attention-backend", "--max-total-tokens"} & set(server.arguments)
        assert server.variables["PYTHONPATH"] == "/site"
        assert not {"CUDA_VISIBLE_DEVICES", *sglang.CPU_VARIABLES} & server.variables.keys()


@pytest.mark.parametrize(("found", "host_gb"), [(with_one("8.9, 23000, Default"), 500), (SPARK, 29)])
def test_a_shared_gpu_must_hold_the_weights_twice(found, host_gb):
    machine.check_shared_gpu(found.gpus[0], host_gb * 10**9, 7 * 10**9)
    with pytest.raises(Failure, match=r"got 24\.\d GB free, want 26\.0.*smaller MODEL"):
        machine.check_shared_gpu(found.gpus[0], host_gb * 10**9, 8 * 10**9)


def test_servers_on_one_gpu_get_equal_shares_and_leave_memory_for_computing():
    free, taken = 1.0, []
    for server in sglang.programs("gpu", with_one(), "m", Path("/m"), PORTS, Path("/site"), 8)[:2]:
        assert "--base-gpu-id" not in server.arguments and "--max-total-tokens" in server.arguments
        taken.append(free * float(server.arguments[server.arguments.index("--mem-fraction-static") + 1]))
        free -= taken[-1]
    assert taken[0] == pytest.approx(taken[1], abs=0.01) and free > 0.15


@pytest.mark.parametrize("found", [COMPLETE, with_one(), GH200, dataclasses.replace(COMPLETE, processor="aarch64"), GB200, SPARK])
def test_only_hopper_on_arm64_needs_another_attention_backend(found):
    needs = found.processor == "aarch64" and found not in (GB200, SPARK)
    assert ["--attention-backend flashinfer" in flags for flags in sglang.gpu_flags(found)] == [needs] * 2


def test_the_nodes_do_not_join_the_users_cluster():
    got = deployment.variables_for({"KVFERRY_JOIN": "a:1", "TMPDIR": "/tmp", "HOME": "/h"}, Path("/e/python"), Path("/own"))
    assert "KVFERRY_JOIN" not in got and (got["TMPDIR"], got["HOME"]) == ("/own", "/h")
    assert got["KVFERRY_VERIFY"] == "all"
    passed = {"KVFERRY_VERIFY": "auto", "KVFERRY_PATHS": "default,peer"}
    assert passed.items() <= deployment.variables_for(passed, Path("/e/python"), Path("/own")).items()


@pytest.mark.parametrize("other", [{"role": "prefill"}, {"outcome": "failed"}, {"outcome": None}, {"bytes": 0}])
def test_only_a_complete_room_with_bytes_at_decode_is_a_transfer(other):
    room = {"role": "decode", "outcome": "complete", "bytes": 1}
    assert question.arrived([room | other, room]) and not question.arrived([room | other])


def test_an_answer_without_a_room_is_a_failure(pair):
    host, port = pair.nodes[1].address.split(":")
    with pytest.raises(Failure, match=r"did not arrive by transfer:\nthe request recomputed has no room"):
        question.room(Path(program.path()), f"{host}:{int(port) + 4}", "recomputed", os.environ)


def test_a_port_that_is_taken_or_no_port_is_refused():
    with socket.create_server((sglang.HOST, processes.free_ports(1)[0])) as listener:
        taken = listener.getsockname()[1]
        for port in (taken, taken - 1):
            with pytest.raises(Failure, match=r"Address already in use.*PORT=NUMBER"):
                prepare.claim_ports(str(port))
    for port in ("", "http", "0", "65535", "-1"):
        with pytest.raises(Failure, match=f"PORT: got {port}, want a number"):
            prepare.claim_ports(port)


def test_two_runs_do_not_share_a_folder(tmp_path):
    assert prepare.claim_folder(tmp_path, 1) != prepare.claim_folder(tmp_path, 2)
    with pytest.raises(Failure, match="another make serve"):
        prepare.claim_folder(tmp_path, 1)


def test_the_package_is_built_again_only_after_a_change(tmp_path, monkeypatch):
    builds = []
    monkeypatch.setattr(environment, "install", lambda python, project, site: builds.append(site.mkdir()))
    folder, source = prepare.claim_folder(tmp_path, 1), tmp_path / "node" / "a.go"
    source.parent.mkdir()
    for count, change in enumerate([source.touch, lambda: source.write_text("x"), lambda: os.utime(source, (1, 1)), source.unlink], 1):
        change()
        for _ in range(2):
            prepare.install_project(Path(sys.executable), tmp_path, folder)
        assert len(builds) == count


def test_a_model_must_be_a_folder_with_weights_or_be_downloaded(tmp_path):
    with pytest.raises(Failure, match=r"got no \*\.safetensors"):
        prepare.fetch_model(Path(sys.executable), str(tmp_path), tmp_path)
    (tmp_path / "a.safetensors").write_text("123")
    assert prepare.fetch_model(Path(sys.executable), str(tmp_path), tmp_path) == (tmp_path, 3)
    with pytest.raises(Failure, match=r"(?s)fetching a/b has ended with exit code 1.*download\.log.*HF_TOKEN"):
        prepare.fetch_model(Path(shutil.which("false")), "a/b", tmp_path)


@pytest.fixture
def needs(tmp_path, monkeypatch):
    """An engine whose installation runs no program."""

    def run(title, *rest):
        if title in made.failing:
            raise made.failing.pop(title)
        made.steps.append(title)

    (tmp_path / "lock.txt").write_text("a==1\n")
    made = SimpleNamespace(needs=environment.Needs("e", tmp_path / "lock.txt", 0, ""), steps=[], failing={})
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(progress, "run", run)
    monkeypatch.setattr(environment, "_ask_registry", lambda python: None)
    monkeypatch.setattr(environment, "_add", lambda folder, name, *rest: run(name))
    return made


@pytest.mark.parametrize("error", [KeyboardInterrupt, Failure])
def test_an_unfinished_installation_starts_again_and_a_finished_one_is_kept(needs, capsys, error):
    needs.failing["e"] = error()
    with pytest.raises(error):
        environment.make(needs.needs)
    assert environment.make(needs.needs) == environment.make(needs.needs)
    assert needs.steps.count("e") == 1 and capsys.readouterr().out.count("did not finish") == 1


def test_a_new_environment_removes_only_older_ones_of_its_own_name(needs):
    older, other = environment.make(needs.needs), environment.make(dataclasses.replace(needs.needs, engine="e-gpu"))
    needs.needs.lock.write_text("a==2\n")
    assert environment.make(needs.needs).exists() and other.exists() and not older.exists()


def test_a_full_disk_is_reported_before_the_download(needs):
    with pytest.raises(Failure, match=r"disk: got \d+ GB free.*XDG_CACHE_HOME"):
        environment.make(dataclasses.replace(needs.needs, disk_gb=10**9))
    assert "e" not in needs.steps


def test_a_long_step_shows_the_last_line_of_its_log(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(progress, "LINE_S", 0)
    assert progress.run("step", ["printf", r"1%%\r\033[32m50%%\033[0m\n\n"], tmp_path / "log") == "50%"
    script = f"echo half; until [ -e {tmp_path}/go ]; do sleep 0.1; done"
    watched = processes.Process("step", ["sh", "-c", script], os.environ, tmp_path / "log")
    progress.wait("step", lambda: " s  half\n" in capsys.readouterr().out, watched)
    watched.stop()


def test_a_server_that_dies_or_never_serves_is_reported_with_its_log(tmp_path, monkeypatch):
    nowhere = sglang.url(processes.free_ports(1)[0])
    for code, limit, text in (
        ("1 / 0", 600, r"(?s)decode has ended with exit code 1.*decode\.log.*ZeroDivisionError"),
        ("import signal; signal.pause()", 0, r"decode does not serve after 0 s.*decode\.log"),
    ):
        monkeypatch.setattr(deployment, "START_S", limit)
        running = deployment.Deployment(Path(sys.executable), os.environ, tmp_path)
        with pytest.raises(Failure, match=text):
            running.start([sglang.Program("decode", ["-c", code], {}, nowhere)])
        running.stop()


def test_the_command_in_a_log_works_after_the_run(tmp_path):
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    code = "import os, sys; print(os.environ['OWN']); sys.exit(not os.path.isdir(os.environ.get('TMPDIR', '/')))"
    running = deployment.Deployment(Path(sys.executable), deployment.variables_for(os.environ, Path(sys.executable), temporary), tmp_path)
    with pytest.raises(Failure):
        running.start([sglang.Program("decode", ["-c", code], {"OWN": "a b"}, "http://127.0.0.1:0")])
    running.stop()
    temporary.rmdir()
    command = (tmp_path / "decode.log").read_text().splitlines()[0]
    assert subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout == "a b\n"


# Has the real main of `make serve` run a step whose child leaves the session and ignores SIGTERM, as a draining node does.
STUBBORN = """
import pathlib, sys
from serve import progress, run
script = "setsid sh -c 'trap \\"\\" TERM; echo $$ >pid; exec sleep 600' & wait"
run.serve = lambda *arguments: progress.run("step", ["sh", "-c", script], pathlib.Path("log"))
sys.exit(run.main())
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.slow
def test_a_signal_ends_every_descendant(tmp_path, number):
    command = [sys.executable, "-c", STUBBORN, "--model=", "--port=", "--device="]
    serve, file = subprocess.Popen(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(ROOT / "scripts")}), tmp_path / "pid"
    until(lambda: file.exists() and file.read_text())
    serve.send_signal(number)
    assert serve.wait() == 0
    assert not Path("/proc", file.read_text().strip()).exists()


@pytest.mark.parametrize(
    ("exits", "chosen"),
    [({"3.13": 0, "3.11": 0}, "3.13"), ({"3.13": 127, "3.12": 0}, "3.12"), ({"3.11": 0}, "3.11"), ({"3.13": 127, "3.10": 0}, None)],
)
def test_a_python_that_is_too_new_for_the_engine_hands_over_to_the_newest_that_runs(tmp_path, exits, chosen):
    for version, code in exits.items():
        python = tmp_path / f"python{version}"
        python.write_text(f'#!/bin/sh\necho "{version} $*"\nexit {code}\n')
        python.chmod(0o755)
    variables = {"PATH": str(tmp_path), "PYTHONPATH": str(ROOT / "scripts")}
    done = subprocess.run([sys.executable, "-m", "serve", "--port=1"], env=variables, capture_output=True, text=True)
    if chosen:
        assert done.stdout.endswith(f"{chosen} -m serve --port=1\n"), done
    else:
        assert done.returncode == 1 and "want python3.13 or python3.12 or python3.11 on PATH" in done.stderr, done


def test_a_python_that_fits_the_engine_stays(monkeypatch):
    monkeypatch.setenv("PATH", "")
    assert interpreter.enter("make serve", "serve", ("{}.{}".format(*sys.version_info),)) is None
