"""Scenarios of the machine that decides when the pages of an engine's rooms may be reused."""

import itertools
from dataclasses import fields, replace

import pytest

from kvferry.client.attachment import Act, Event, Facts, State, step

ENGINES = {
    "mapped": Facts(shares_cache=True, has_rooms=True),
    "ring": Facts(has_ring=True, has_rooms=True),
    "exported": Facts(has_ring=True, shares_cache=True, has_rooms=True),
}
ATTACH = "dialed -> greeting; accepted -> serving resume; "

# Each step is "event [facts] -> state acts". A fact stays true from then on, and "-fact" ends it.
SCENARIOS = {
    "a node dies, and its peers may still write": ("mapped", ATTACH + "ended -> detached fail_rooms close"),
    "a node dies, and only the ring was in reach": ("ring", ATTACH + "ended -> detached fail_rooms close retire_ring free_pages"),
    "a node dies, and a card may still write": ("exported", ATTACH + "ended -> detached fail_rooms close retire_ring"),
    "a node freezes and thaws": ("mapped", ATTACH + "fell_silent -> silent abort_rooms; fell_silent -> silent; answered -> serving resume"),
    "a frozen node cannot hold the pages behind a ring": (
        "ring",
        ATTACH + "fell_silent -> silent abort_rooms hang_up; ended -> detached fail_rooms close retire_ring free_pages",
    ),
    "a frozen node holds exported pages": ("exported", ATTACH + "fell_silent -> silent abort_rooms"),
    "a refusal keeps the ring": ("ring", "dialed -> greeting; ended -> detached fail_rooms close"),
    "the engine closes with open rooms": (
        "mapped",
        ATTACH + "ended closed -> releasing fail_rooms stop_sending; released -> detached free_pages close",
    ),
    "the node dies before it has released": (
        "mapped",
        ATTACH + "ended closed -> releasing fail_rooms stop_sending; ended -> detached close",
    ),
    "the engine closes without rooms": ("mapped", ATTACH + "ended closed -has_rooms -> detached fail_rooms close"),
    "the engine sleeps and wakes": (
        "exported",
        ATTACH + "ended sleeps -has_rooms -> releasing fail_rooms say_goodbye stop_sending retire_ring; "
        "released -> detached free_pages close; dialed -sleeps -> greeting; accepted -> serving resume",
    ),
    "the engine sleeps while the node registers its exports": (
        "exported",
        "dialed -> greeting; ended sleeps -> releasing fail_rooms stop_sending",
    ),
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name):
    engine, steps = SCENARIOS[name]
    state, facts = State.DETACHED, ENGINES[engine]
    for text in steps.split("; "):
        (event, *changes), want = (side.split() for side in text.split(" -> "))
        facts = replace(facts, **{change.lstrip("-"): change[0] != "-" for change in changes})
        state, acts = step(state, Event[event.upper()], facts)
        assert [each.name.lower() for each in (state, *acts)] == want, text


def test_the_rules_hold_for_every_state_event_and_fact():
    all_facts = [Facts(*values) for values in itertools.product((False, True), repeat=len(fields(Facts)))]
    for state, event, facts in itertools.product(State, Event, all_facts):
        after, acts = step(state, event, facts)
        case = (state, event, facts)
        if Act.FREE_PAGES in acts and event is not Event.RELEASED:
            assert not facts.shares_cache and Act.RETIRE_RING in acts[: acts.index(Act.FREE_PAGES)], case
        if state is State.SERVING and after is not State.SERVING:
            assert acts[0] in (Act.FAIL_ROOMS, Act.ABORT_ROOMS), case
        assert (Act.CLOSE in acts) == (after is State.DETACHED and state is not State.DETACHED), case
        assert (Act.RESUME in acts) == (after is State.SERVING and state is not State.SERVING), case


def test_exits_free_no_page_while_a_message_may_name_another_process():
    assert [state for state in State if not state.exits_count] == [State.SERVING, State.SILENT, State.RELEASING]
