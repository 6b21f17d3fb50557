"""Runs each test in a process of its own, because a broken device and a context last as long as their process."""

from __future__ import annotations

import gc
import inspect
from collections.abc import Iterator

import pytest
import torch._dynamo  # noqa: F401 - each fork would import it at its first operator, which takes seconds

from ...turns import in_turn
from ..forks import forked
from .nodes import Nodes, on_the_software_fabric, started, with_paths


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = in_turn(items)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool:
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    gc.freeze()  # or a collection in the fork copies all pages
    if failure := forked(lambda: pyfuncitem.obj(**arguments))():
        pytest.fail(failure, pytrace=False)
    return True


@pytest.fixture(scope="session")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with started(tmp_path_factory.mktemp("nodes")) as found:
        yield found


@pytest.fixture(scope="session")
def linked_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """Caches can only go from GPU to GPU."""
    with with_paths(tmp_path_factory.mktemp("linked"), "peer,fabric") as found:
        yield found


@pytest.fixture(scope="session")
def mixed_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """Caches go from GPU to GPU if they can, and otherwise through the ring."""
    with with_paths(tmp_path_factory.mktemp("mixed"), "ring,peer,fabric") as found:
        yield found


@pytest.fixture(scope="session")
def ring_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """They have the default paths, and `pairs` can ask them."""
    with with_paths(tmp_path_factory.mktemp("ring"), "direct,ring") as found:
        yield found


@pytest.fixture(scope="session")
def direct_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with on_the_software_fabric(tmp_path_factory.mktemp("direct")) as found:
        yield found
