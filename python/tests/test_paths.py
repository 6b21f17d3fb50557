"""What a server concludes from its own variables for paths."""

from unittest import mock

import pytest

from kvferry.device import drivers, links, paths


@pytest.mark.parametrize(
    ("variables", "on_nvidia", "on_amd"),
    [
        ({}, True, False),
        ({"PATHS": "", "REQUIRE": ""}, True, False),
        ({"PATHS": " , "}, True, False),
        ({"PATHS": "ring"}, False, False),
        ({"PATHS": "ring,peer,fabric"}, False, False),
        ({"PATHS": "default,fabric"}, True, False),
        ({"PATHS": "default,direct"}, True, True),
        ({"PATHS": "direct"}, True, True),
        ({"PATHS": "ring, direct ,"}, True, True),
        ({"REQUIRE": "verbs,verified"}, True, False),
        ({"REQUIRE": "verbs, direct"}, True, True),
        ({"PATHS": "direct", "STAGING": "1"}, False, False),
    ],
    ids=str,
)
def test_a_cache_is_exported_only_if_the_variables_allow_it(variables, on_nvidia, on_amd):
    environment = {f"KVFERRY_{name}": value for name, value in variables.items()}
    for amd, exports in (False, on_nvidia), (True, on_amd):
        why = paths.why_not_direct(environment, amd)
        assert why == "" if exports else "KVFERRY_" in why


class LoneNvml:
    """NVML on a host whose only GPU has no NVLink."""

    library = mock.Mock()

    def call(self, name, *arguments):
        pass

    def name(self, gpu):
        return b"own"

    def is_sliced(self, gpu):
        return False

    def domain(self, gpu):
        return b"", "the GPU is in no NVLink fabric"


@pytest.mark.parametrize("amd", [False, True])
@pytest.mark.parametrize(
    ("variables", "is_linked"),
    [
        ({}, False),
        ({"MC_INTRANODE_NVLINK": "1"}, False),
        ({"KVFERRY_PATHS": "direct,ring,peer"}, False),
        ({"KVFERRY_PATHS": "ring,peer,fabric"}, False),
        ({"KVFERRY_PATHS": "direct,peer"}, False),
        ({"KVFERRY_PATHS": "default,peer"}, False),
        ({"KVFERRY_PATHS": "peer"}, True),
        ({"KVFERRY_PATHS": "peer,fabric"}, True),
        (None, True),
    ],
    ids=str,
)
def test_a_gpu_without_links_is_linked_with_itself_only_if_its_server_has_no_other_path(variables, is_linked, amd, tmp_path, monkeypatch):
    """A link gives prefill an outbox on its GPU, in place of the one in host memory."""
    monkeypatch.setattr(links, "_Nvml", LoneNvml)
    monkeypatch.setattr(drivers, "PCI_DEVICES", tmp_path)
    found = links.of("0000:17:00.0", amd, variables)
    assert found.id and found.linked == (found.id,) * is_linked
    assert ("KVFERRY_PATHS=peer" in found.unknown) != is_linked
