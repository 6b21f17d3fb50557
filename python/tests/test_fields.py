"""A field of a component that the client drops would let unlike caches pair. node/socket/fields_test.go covers the node."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from kvferry import Component, Model, Rank, Size
from kvferry.client import encoding
from kvferry.client.messages import ToNode

FIELDS = ToNode().attach.model.components.add().DESCRIPTOR.fields_by_name
USUAL = Component("k", [0], 1, 16, "bf16")
OTHER = {bool: True, int: 2, str: "other", list: [2]}


def test_a_component_has_the_fields_of_the_protocol():
    got, want = {field.name for field in fields(Component)}, set(FIELDS)
    assert got == want, f"only one of python/kvferry/description.py and engine.proto has {sorted(got ^ want)}"


@pytest.mark.parametrize("name", [field.name for field in fields(Component)])
def test_every_field_of_a_component_is_sent(name):
    changed = replace(USUAL, **{name: OTHER[type(getattr(USUAL, name))]})
    message, _ = encoding.attach("prefill", "p", Model("m", [changed]), [], "test", Rank(), Size(), "", [], 0, False, False)
    for field, want in vars(changed).items():
        got = getattr(message.attach.model.components[0], field)
        assert got == want, f"{field}: got {got!r}, want {want!r}: see python/kvferry/client/encoding.py"
