"""A checkpoint in an object store is compared by samples. The engines' checks named bucket have the real streamer."""

import logging
import os
import pickle
import random
import signal
import subprocess
import sys
from types import SimpleNamespace
from unittest import mock

import pytest

from conftest import until
from kvferry import limits
from kvferry.plugin import objects, replaced, traits, weights
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm.worker import traits as of_vllm
from test_replaced import SGLang, Vllm, in_both

URL = "s3://models/latest"
# It serves the folder `latest` beside it, in another order than that of the requests.
STREAMER = """
import collections, os, pathlib, threading, types
here, fault = pathlib.Path(__file__).parent, os.environ.get("FAULT")
(here / "pid").write_text(str(os.getpid()))
(here / "endpoint").write_text(os.environ.get("RUNAI_STREAMER_S3_ENDPOINT", ""))
if fault != "is old":
    FileChunks = collections.namedtuple("FileChunks", "id path offsets sizes")

class FileStreamer:
    def __enter__(self):
        threading.Thread(target=threading.Event().wait).start()
        print("a line without its end", end="")
        return self
    def __exit__(self, *_):
        pass
    def list_files(self, prefix, is_recursive, allow_patterns):
        return [(str(file), file.stat().st_size) for file in (here / "latest").glob(*allow_patterns)]
    def stream_files(self, files):
        self.files = files
    def get_chunks(self):
        if fault == "hangs":
            threading.Event().wait()
        if fault == "refuses":
            raise RuntimeError("AccessDenied")
        if fault == "crashes":
            os._exit(9)
        for file in reversed(self.files[fault == "omits" :]):
            content = memoryview(pathlib.Path(file.path).read_bytes())
            for at, (offset, size) in enumerate(zip(file.offsets, file.sizes)):
                yield file.id, at, types.SimpleNamespace(numpy=lambda: content[offset : offset + size])
"""


@pytest.fixture
def publish(tmp_path, monkeypatch):
    """Returns a function that replaces the checkpoint. It takes a seed for each file."""
    (tmp_path / "runai_model_streamer.py").write_text(STREAMER)
    (tmp_path / "latest").mkdir()
    monkeypatch.syspath_prepend(tmp_path)

    def publish(*seeds):
        for number, seed in enumerate(seeds):
            (tmp_path / "latest" / f"{number}.safetensors").write_bytes(random.Random(seed).randbytes(3 << 20))

    return publish


def stated(url=URL, version=""):
    return traits.of_objects(traits.Files(weights.of_files(url), url, url, None, None, prefers_consolidated=False), None, version)


def are_refused(one, other):
    return any(a.group == b.group and a.used != b.used for a in one for b in other)


@pytest.mark.parametrize("url", [URL, "gs://models/latest/", "az://models/latest"])
def test_a_replaced_checkpoint_is_refused_and_an_equal_one_is_not(publish, caplog, url):
    publish(1, 2)
    first, equal = stated(url), stated(url)
    publish(1, 3)
    assert first == equal and are_refused(first, stated(url))
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert weights.of_files(url, "r1") == f"name {url} r1"  # as in the last release


def test_the_sample_does_not_change_under_its_number(publish):
    publish(1, 2)
    [found] = stated()
    assert (found.group, found.used) == {1: ("the objects of a8dfa33a, rules 1", '"b51ead74fa804fa7ad3dfea3acf68ab5"')}[traits.RULES]


@pytest.mark.parametrize("sizes", [[1], [4097, 5], [5 << 30] * 160, [1 << 40, 100]])
def test_each_file_is_sampled_with_a_bounded_number_of_requests(sizes):
    found = objects.ranges(sizes)
    assert all(found) and sum(map(len, found)) <= limits.OBJECT_SAMPLES + len(sizes)
    assert all(0 < length <= size - begin for size, parts in zip(sizes, found, strict=True) for begin, length in parts)


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        ("hangs", "not read after 1 s"),
        ("refuses", "AccessDenied"),
        ("crashes", "status 9"),
        ("omits", "samples, want"),
        ("is old", "want runai-model-streamer 0.17.1 or later"),
        ("lists nothing", "got no file with weights"),
    ],
)
def test_a_failed_sample_gives_one_warning_and_no_trait(publish, monkeypatch, caplog, fault, why):
    publish(*(() if fault == "lists nothing" else (1, 2)))
    monkeypatch.setenv("FAULT", fault)
    if fault == "hangs":
        monkeypatch.setattr(limits, "OBJECT_SECONDS", 1.0)
    assert stated() == []
    [warning] = (record.message for record in caplog.records if record.levelno >= logging.WARNING)
    assert f"only the URL of the checkpoint {URL} is compared" in warning and why in warning


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_store_that_hangs_leaves_no_process(publish, tmp_path, is_killed):
    publish(1)
    program = f"from kvferry import limits; from kvferry.plugin import objects; limits.OBJECT_SECONDS = 3; objects.sample({URL!r})"
    variables = os.environ | {"FAULT": "hangs", "PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen([sys.executable, "-c", program], env=variables, stderr=subprocess.DEVNULL) as server:
        until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
        if is_killed:
            server.kill()
        assert server.wait(60) == (-signal.SIGKILL if is_killed else 1)
    until(lambda: not os.path.exists(f"/proc/{(tmp_path / 'pid').read_text()}/exe"))


@pytest.mark.parametrize("model", ["org/model", "declared"])
def test_other_weights_start_no_streamer(monkeypatch, model):
    monkeypatch.setattr(objects, "sample", None)
    if model == "declared":
        monkeypatch.setenv("KVFERRY_WEIGHTS", "mine")
    assert stated(URL if model == "declared" else model) == []


@pytest.fixture
def sampled(monkeypatch):
    """Gives each start another checkpoint. Returns a function that leaves only the sample among a server's traits."""
    monkeypatch.setattr(objects, "sample", mock.Mock(side_effect="abc"))
    return lambda found: [one for one in found if "object store" in one.name]


@pytest.mark.parametrize(
    ("settings", "is_refused", "warning"),
    [({}, True, ""), ({"dev_mode": True}, False, "VLLM_SERVER_DEV_MODE allows updates"), ({"load_format": "dummy"}, False, "")],
)
def test_vllm_states_no_sample_that_an_update_would_outdate(sampled, monkeypatch, caplog, settings, is_refused, warning):
    envs = SimpleNamespace(VLLM_SERVER_DEV_MODE=settings.get("dev_mode", False))
    monkeypatch.setitem(sys.modules, "vllm", SimpleNamespace(envs=envs))
    monkeypatch.setitem(sys.modules, "vllm.envs", envs)
    model = mock.Mock(model="/cache", model_weights=URL, revision=None, enable_sleep_mode=False)
    load = SimpleNamespace(load_format=settings.get("load_format", "runai_streamer"), download_dir=None)
    config = mock.Mock(model_config=model, load_config=load, weight_transfer_config=None)
    assert are_refused(sampled(of_vllm.of(config)), sampled(of_vllm.of(config))) == is_refused
    assert warning in caplog.text and ("only the URL" in caplog.text) == bool(warning)


@pytest.mark.parametrize(("decode", "is_refused"), [({}, True), ({"weight_version": "2"}, False), ({"load_format": "dummy"}, False)])
def test_sglang_compares_the_samples_of_one_weight_version(sampled, decode, is_refused):
    modules = {"kvferry.sglang.features": mock.Mock(), "kvferry.sglang.cache": mock.Mock()}
    with mock.patch.dict(sys.modules, modules):
        from kvferry.sglang.traits import of

    def start(**flags):
        arguments = mock.Mock(**{"weight_version": "default", "load_format": "runai_streamer", "revision": None} | flags)
        return sampled(of(mock.Mock(model_config=mock.Mock(model_weights=URL)), arguments, weights.of_files(URL), sends=True))

    assert are_refused(start(), start(**decode)) == is_refused


@pytest.fixture
def after_loading(monkeypatch):
    """Returns a function that gives the sample among the traits of a server of test_replaced, as its rank finds them."""
    envs = SimpleNamespace(VLLM_SERVER_DEV_MODE=False)
    modules = {"vllm": SimpleNamespace(envs=envs), "vllm.envs": envs}
    modules |= {"kvferry.sglang.features": mock.Mock(), "kvferry.sglang.cache": mock.Mock()}

    def traits_of(server):
        settings = pickle.loads(pickle.dumps(server.settings))
        if isinstance(server, Vllm):
            return of_vllm.of(settings)
        from kvferry.sglang.traits import of

        return of(mock.Mock(model_config=mock.Mock(model_weights=URL)), settings, weights.of_files(URL), sends=True)

    with mock.patch.dict(sys.modules, modules):
        yield lambda server: [one for one in traits_of(server) if "object store" in one.name]


@in_both
def test_a_checkpoint_that_is_replaced_during_a_start_stops_it(engine, publish, after_loading):
    publish(1, 2)
    server = engine(URL)
    publish(1, 2)
    assert after_loading(server)
    publish(1, 3)
    with pytest.raises(UnsupportedError, match=f"{URL} has changed while this server started: .* its own URL"):
        after_loading(server)
    assert after_loading(engine(URL))


@in_both
@pytest.mark.parametrize(("seeds", "fault"), [((), ""), ((1,), "refuses"), ((1, 2), "omits")])
def test_a_checkpoint_that_is_readable_only_after_loading_stops_the_start(engine, publish, after_loading, monkeypatch, seeds, fault):
    publish(*seeds)
    monkeypatch.setenv("FAULT", fault)
    server = engine(URL)
    assert after_loading(server) == []
    publish(1, 2)
    monkeypatch.delenv("FAULT")
    with pytest.raises(UnsupportedError, match=r"has changed while this server started: got the sample .* want the error"):
        after_loading(server)


@in_both
@pytest.mark.parametrize("fault", ["refuses", "omits", "crashes"])
def test_a_server_never_starts_without_a_sample_if_it_has_had_one(engine, publish, after_loading, monkeypatch, fault):
    publish(1, 2)
    server = engine(URL)
    want = after_loading(server)
    monkeypatch.setenv("FAULT", fault)
    if fault == "crashes":
        assert after_loading(server) == want
    else:
        with pytest.raises(UnsupportedError, match=r"has changed while this server started: got the error .* want the sample"):
            after_loading(server)


@in_both
@pytest.mark.parametrize("fails_again", [False, True])
def test_a_first_sample_without_an_answer_stops_no_start_and_costs_one_warning(engine, publish, after_loading, caplog, fails_again):
    publish(1)
    with mock.patch.object(sys, "executable", "/absent"):
        server = engine(URL)
    with mock.patch.object(sys, "executable", "/absent" if fails_again else sys.executable):
        assert bool(after_loading(server)) != fails_again
    [warning] = (record.message for record in caplog.records if URL in record.message)
    assert ("does not start" if fails_again else "cannot tell whether it was replaced") in warning


@pytest.mark.parametrize(
    ("engine", "setting"),
    [*((one, name) for one in (SGLang, Vllm) for name in ("KVFERRY_WEIGHTS", traits.UNLIKE)), (Vllm, "VLLM_SERVER_DEV_MODE")],
)
def test_a_start_takes_no_first_sample_if_no_second_follows(engine, setting, after_loading, monkeypatch):
    monkeypatch.setattr(objects, "sample", None)
    monkeypatch.setenv(setting, "1")
    sys.modules["vllm.envs"].VLLM_SERVER_DEV_MODE = setting == "VLLM_SERVER_DEV_MODE"
    assert after_loading(engine(URL)) == []


@pytest.mark.parametrize("own", ["", "http://127.0.0.1:2"])
def test_the_first_sample_asks_the_store_that_the_engine_will(publish, tmp_path, monkeypatch, own):
    publish(1)
    monkeypatch.delenv("RUNAI_STREAMER_S3_ENDPOINT", raising=False)
    with mock.patch.dict(os.environ, {"AWS_ENDPOINT_URL": "http://127.0.0.1:1"} | ({"RUNAI_STREAMER_S3_ENDPOINT": own} if own else {})):
        replaced.take_note(SimpleNamespace(), URL, samples=lambda: True)
    assert (tmp_path / "endpoint").read_text() == (own or "http://127.0.0.1:1")
