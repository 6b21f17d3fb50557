"""When a refusal is reported to the other server."""

import asyncio

import pytest

from kvferry import limits
from kvferry.plugin.retries import Retries


def reports(*steps):
    """Returns the rooms that are reported at once, and those that are reported in the end. A step without a status is an arrival."""

    async def run():
        retries, told = Retries(), []
        for room, status in steps:
            if status:
                retries.refused(room, status, lambda room=room: told.append(room))
            else:
                retries.arrived(room)
        at_once = list(told)
        await asyncio.sleep(2 * limits.RETRY_WAIT_SECONDS)
        assert not retries._held
        return at_once, told

    return asyncio.run(run())


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr(limits, "RETRY_WAIT_SECONDS", 0.01)


@pytest.mark.parametrize("status", [400, 404, 413, 422])
def test_a_final_refusal_is_reported_at_once(status):
    assert reports((1, status)) == ([1], [1])
    assert reports((1, 503), (1, status)) == ([1], [1])


@pytest.mark.parametrize("status", [408, 429, 500, 503])
def test_another_refusal_is_reported_unless_the_request_comes_again(status):
    assert reports((1, status), (1, status)) == ([], [1])
    assert reports((1, status), (2, status), (1, None)) == ([], [2])
    assert reports((1, status), (1, None), (1, status)) == ([], [1])
