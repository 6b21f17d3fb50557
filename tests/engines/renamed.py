"""Checks a plug-in's list of reliances against its real engine: python -m engines.renamed sglang|vllm

For each name in the list, a copy of the engine in which that name is changed must be refused by that name.
With the further arguments NAME FOLDER, it only writes a copy of the engine in which that name is changed.
"""

from __future__ import annotations

import ast
import contextlib
import importlib
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from kvferry.reliance import Contract, Reliance
from kvferry.source import Source
from kvferry.unsupported import UnsupportedError

# The fields in which Python's syntax tree holds identifiers and strings.
NAMES = ("id", "attr", "name", "arg", "value")


def old_name(reliance: Reliance) -> str:
    """Returns the identifier whose change breaks a reliance."""
    return reliance.takes or reliance.uses or reliance.path.rpartition(".")[2]


def sites(tree: ast.AST) -> dict[str, list[tuple[ast.AST, str]]]:
    """Returns the nodes and fields in which each identifier occurs."""
    found: dict[str, list[tuple[ast.AST, str]]] = {}
    for node in ast.walk(tree):
        for field in NAMES:
            if isinstance(name := getattr(node, field, None), str):
                found.setdefault(name, []).append((node, field))
    return found


class Renamer:
    """Changes a name in the parsed files of an engine. Parsing them again for each name would take an hour."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._sites: dict[str, dict[str, list[tuple[ast.AST, str]]]] = {}

    @contextlib.contextmanager
    def renamed(self, reliance: Reliance) -> Iterator[list[str]]:
        """Renames a name throughout each module that defines it, such as a class's and its base's. Yields these modules."""
        old, modules = old_name(reliance), []
        while (found := self._source.find(reliance.module, reliance.path)) and found.module not in modules and reliance.holds(self._source):
            modules.append(found.module)
            self._set(found.module, old, f"{old}_renamed")
        try:
            yield modules
        finally:
            for module in modules:
                self._set(module, old, old)

    def _set(self, module: str, old: str, new: str) -> None:
        if module not in self._sites:
            self._sites[module] = sites(self._source._tree(module))
        for node, field in self._sites[module].get(old, ()):
            setattr(node, field, new)


def copy_with(package: str, reliance: Reliance, folder: Path) -> None:
    """Writes an importable copy of the installed engine into a folder, with one name changed. Other files are links."""
    source = Source.installed(package)
    with Renamer(source).renamed(reliance) as modules:
        changed = {source.file(module): ast.unparse(source._tree(module)) for module in modules}
    _link(source.folder, folder / package, changed)


def copy_renaming(package: str, name: str, folder: Path) -> None:
    """Writes a copy like `copy_with`, but changes a name in every file, so that the engine itself still works."""
    word, original = re.compile(rf"\b{name}\b"), Source.installed(package).folder
    texts = {file: file.read_text() for file in original.rglob("*.py")}
    _link(original, folder / package, {file: word.sub(f"{name}_renamed", text) for file, text in texts.items() if name in text})


def _link(original: Path, copy: Path, changed: dict[Path, str]) -> None:
    if original in changed:
        copy.write_text(changed[original])
    elif any(original in file.parents for file in changed):
        copy.mkdir(parents=True)
        for entry in original.iterdir():
            if entry.name != "__pycache__":
                _link(entry, copy / entry.name, changed)
    else:
        copy.symlink_to(original)


def check_each(contract: Contract, version: str) -> int:
    """Raises unless the engine passes, and is refused after any one change. Returns the number of names."""
    source = Source.installed(contract.package)
    verdict = contract.check(version, source)
    assert verdict.tested and not verdict.missing, verdict.text
    reliances, renamer = contract.versions[verdict.like], Renamer(source)
    for reliance in reliances:
        # Checking the whole list for each name would take quadratic time.
        related = [other for other in reliances if old_name(other) == old_name(reliance)]
        with renamer.renamed(reliance):
            _assert_refused(Contract(contract.engine, contract.package, {verdict.like: related}), version, source, reliance)
    # A later release is refused too, although it may meet the list of any tested version.
    with tempfile.TemporaryDirectory() as folder:
        assert not contract.check("99.0", source).missing
        copy_with(contract.package, reliances[0], Path(folder))
        _assert_refused(contract, "99.0", Source(Path(folder) / contract.package), reliances[0])
    return len(reliances)


def _assert_refused(contract: Contract, version: str, source: Source, reliance: Reliance) -> None:
    try:
        contract.check(version, source).enforce()
    except UnsupportedError as error:
        assert str(reliance) in str(error) and all(tested in str(error) for tested in contract.versions), error
    else:
        raise AssertionError(f"an engine without {reliance} is not refused")


def unlisted(contract: Contract) -> list[str]:
    """Returns what the plug-in imports from its engine, or reads with a default value, and no version's list has."""
    listed = [reliance for reliances in contract.versions.values() for reliance in reliances]
    roots = {(reliance.module, reliance.path.partition(".")[0]) for reliance in listed}
    roots |= {tuple(reliance.module.rsplit(".", 1)) for reliance in listed}
    names = {name for reliance in listed for name in (*reliance.path.split("."), reliance.takes, reliance.uses)}
    found = []
    for file in sorted((Source.installed("kvferry").folder / contract.package).rglob("*.py")):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom) and not node.level and (node.module or "").partition(".")[0] == contract.package:
                found += [f"{file.name}: {node.module}.{alias.name}" for alias in node.names if (node.module, alias.name) not in roots]
            elif isinstance(node, ast.Call) and ast.unparse(node.func) in ("getattr", "hasattr"):
                owner, name = node.args[:2]
                # A model's configuration belongs to transformers or to the model, and differs between models.
                is_models = ast.unparse(owner).endswith(("hf_config", "hf_text_config"))
                if isinstance(name, ast.Constant) and name.value not in names and not is_models:
                    found.append(f"{file.name}: {ast.unparse(node)}")
    return found


def main(package: str) -> None:
    contract = importlib.import_module(f"kvferry.{package}.versions").CONTRACT
    assert not (names := unlisted(contract)), "the plug-in relies on names that it does not list:\n" + "\n".join(names)
    version = str(importlib.import_module(package).__version__)
    print(f"each of {check_each(contract, version)} changed names is refused")


if __name__ == "__main__":
    if len(sys.argv) > 2:
        copy_renaming(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
    else:
        main(sys.argv[1])
