"""What a server concludes from its own variables for paths."""

import pytest

from kvferry.device import paths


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
