"""SGLang's weights are identified by the snapshot that it has loaded, wherever the hub's branch has moved since."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvferry.plugin import snapshots, traits, weights
from kvferry.sglang import updates
from test_sglang_updates import Server
from test_traits import save

NAME = "org/model"


class Hub:
    """The caches of the hub's client. None stands for the default one."""

    def __init__(self, folder):
        self.folder, self.main = folder, {}

    def commit(self, seed, cache=None, rows=()):
        """Moves the branch in a cache. Without a seed, the snapshot has no weights."""
        self.main[cache] = Path(cache or self.folder / "default") / f"commit-{seed}-{len(rows)}"
        self.main[cache].mkdir(parents=True)
        if seed is not None:
            save(self.main[cache] / "model.safetensors", seed, rows)
        return str(self.main[cache])

    def snapshot_download(self, name, cache_dir, **options):
        if cache_dir not in self.main:
            raise FileNotFoundError(name)
        return self.main[cache_dir]

    def load(self, cache=None):
        """SGLang also looks in the default cache."""
        folder = str(self.main.get(cache) or self.main[None])
        return updates.download(lambda *_, **__: folder, NAME, cache, ["*.safetensors"], revision=None)


@pytest.fixture
def hub(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "huggingface_hub", made := Hub(tmp_path))
    yield made
    snapshots.forget()


def stated(model, download_dir=None):
    identity = weights.of_files(model, None, download_dir)
    return identity, traits.of_rows(traits.Files(identity, model, model, None, download_dir, prefers_consolidated=False))


@pytest.mark.parametrize("has_download_dir", [False, True])
@pytest.mark.parametrize(("seed", "rows"), [(2, ()), (None, ()), (1, (7,))], ids=["new weights", "only a README", "new tokens"])
def test_a_commit_during_the_start_changes_neither_sample(hub, tmp_path, has_download_dir, seed, rows):
    cache = str(tmp_path / "downloads") if has_download_dir else None
    loaded = hub.commit(1, cache)
    assert hub.load(cache) == loaded
    later = hub.commit(seed, cache, rows)
    hub.load(cache)  # a draft from the same repository
    assert stated(NAME, cache) == stated(loaded) != stated(later)


def test_an_update_from_disk_takes_the_new_commit(hub):
    server, request = Server(), SimpleNamespace(model_path=NAME, weight_version=None)
    server.manager.server_args = SimpleNamespace(revision=None, download_dir=None)
    hub.commit(1)
    hub.load()
    new = hub.commit(2)

    def update(updater, _):
        hub.load()
        hub.commit(3)
        updates.succeeded(lambda *_: None, updater)

    updates.from_disk(update, server, request)
    assert server.manager.weights.files == weights.of_files(new)


def test_an_adapter_that_is_loaded_again_has_its_new_fingerprint(hub):
    for seed in 1, 2:
        folder = hub.commit(seed)
        hub.load()
        assert weights.of_adapter(NAME) == weights.of_adapter(folder)


def test_weights_outside_the_download_dir_keep_the_name_that_the_last_release_gives_them(hub, tmp_path, caplog):
    hub.commit(1)
    hub.load(cache := str(tmp_path / "downloads"))
    assert stated(NAME, cache) == (f"name {NAME}", [])
    assert "remove --download-dir" in caplog.text


def test_a_snapshot_that_cannot_be_read_keeps_the_models_name(hub, caplog):
    hub.commit(None)
    hub.load()
    assert weights.of_files(NAME) == f"name {NAME}"
    assert "only the name" in caplog.text and "--download-dir" not in caplog.text
