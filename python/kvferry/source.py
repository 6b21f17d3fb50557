"""Finds names in the source of a Python package, without importing it."""

from __future__ import annotations

import ast
import importlib.util
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from .unsupported import UnsupportedError

_Function = (ast.FunctionDef, ast.AsyncFunctionDef)
# The kinds of node that hold a word, and the field that holds it.
_WORDS: dict[type, str] = {ast.Name: "id", ast.Attribute: "attr", ast.keyword: "arg", ast.Constant: "value"}


@dataclass(frozen=True)
class Definition:
    """The statement that binds a name."""

    module: str
    node: ast.AST


class Source:
    """The Python files of one package. Lookups follow imports and base classes within it."""

    def __init__(self, folder: Path) -> None:
        """folder: the package's own, which has its name."""
        self.folder = folder
        self._trees: dict[str, ast.Module | None] = {}
        self._words: dict[ast.AST, list[tuple[ast.AST, str]]] = {}

    @classmethod
    def installed(cls, package: str) -> Source:
        """Returns the package that an import would find. Raises UnsupportedError if there is none."""
        spec = importlib.util.find_spec(package)
        if spec is None or spec.origin is None:
            raise UnsupportedError(f"the package {package} is not installed")
        return cls(Path(spec.origin).parent)

    def file(self, module: str) -> Path | None:
        """Returns the file of a module, or None if the package has no such module."""
        package, *parts = module.split(".")
        place = self.folder.joinpath(*parts)
        files = [place / "__init__.py", place.with_suffix(".py")] if package == self.folder.name else []
        return next((file for file in files if file.is_file()), None)

    def find(self, module: str, path: str) -> Definition | None:
        """Returns the definition of a dotted name in a module, or None."""
        tree = self._tree(module)
        return None if tree is None else self._descend(Definition(module, tree), path.split("."), ())

    def mentions(self, node: ast.AST, name: str) -> bool:
        """Reports whether a piece of code has a name as a variable, attribute, keyword or string."""
        return any(getattr(child, field) == name for child, field in self._words_in(node))

    def _words_in(self, node: ast.AST) -> list[tuple[ast.AST, str]]:
        if node not in self._words:
            self._words[node] = [(child, _WORDS[type(child)]) for child in ast.walk(node) if type(child) in _WORDS]
        return self._words[node]

    def _tree(self, module: str) -> ast.Module | None:
        if module not in self._trees:
            file = self.file(module)
            self._trees[module] = None if file is None else ast.parse(file.read_bytes(), str(file))
        return self._trees[module]

    def _descend(self, scope: Definition, names: Sequence[str], trail: tuple[object, ...]) -> Definition | None:
        """trail: the lookups that led here. It ends circular imports."""
        found: Definition | None = scope
        for name in names:
            if found is None or (found.node, name) in trail:
                return None
            found = self._member(found, name, (*trail, (found.node, name)))
        return found

    def _member(self, scope: Definition, name: str, trail: tuple[object, ...]) -> Definition | None:
        if isinstance(scope.node, ast.Module):
            return self._in_module(scope.module, scope.node, name, trail)
        return self._in_class(scope.module, scope.node, name, trail) if isinstance(scope.node, ast.ClassDef) else None

    def _in_module(self, module: str, tree: ast.Module, name: str, trail: tuple[object, ...]) -> Definition | None:
        for statement in _statements(tree):
            if _binds(statement, name):
                return Definition(module, statement)
            if isinstance(statement, ast.ImportFrom):
                for alias in statement.names:
                    if (alias.asname or alias.name) in (name, "*"):
                        found = self._imported(module, statement, name if alias.name == "*" else alias.name, trail)
                        if found is not None:
                            return found
        inner = self._tree(f"{module}.{name}")
        return None if inner is None else Definition(f"{module}.{name}", inner)

    def _imported(self, module: str, statement: ast.ImportFrom, name: str, trail: tuple[object, ...]) -> Definition | None:
        file = self.file(module)
        package = module if file is not None and file.name == "__init__.py" else module.rpartition(".")[0]
        origin = importlib.util.resolve_name("." * statement.level + (statement.module or ""), package)
        tree = self._tree(origin) or ast.Module([], [])  # a folder without __init__.py still has modules
        return self._descend(Definition(origin, tree), [name], trail)

    def _in_class(self, module: str, node: ast.ClassDef, name: str, trail: tuple[object, ...]) -> Definition | None:
        for statement in _statements(node):
            if _binds(statement, name):
                return Definition(module, statement)
        for child, _ in self._words_in(node):
            is_set = isinstance(child, ast.Attribute) and child.attr == name and isinstance(child.ctx, ast.Store)
            if is_set and ast.unparse(child) == f"self.{name}":
                return Definition(module, child)
        for base in node.bases:
            path = ast.unparse(base.value if isinstance(base, ast.Subscript) else base).split(".")
            if found := self._descend(Definition(module, self._tree(module) or node), [*path, name], trail):
                return found
        return None


def parameters(node: ast.AST) -> list[str]:
    """Returns the names of a function's parameters."""
    return [child.arg for child in ast.walk(node.args) if isinstance(child, ast.arg)] if isinstance(node, _Function) else []


def _statements(scope: ast.AST) -> Iterator[ast.stmt]:
    """Yields the statements of a module or class, including those under `if`, `try` and `with`."""
    for child in ast.iter_child_nodes(scope):
        if isinstance(child, ast.stmt):
            yield child
        if isinstance(child, (ast.If, ast.Try, ast.ExceptHandler, ast.With)):
            yield from _statements(child)


def _binds(statement: ast.stmt, name: str) -> bool:
    if isinstance(statement, (*_Function, ast.ClassDef)):
        return statement.name == name
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target] if isinstance(statement, ast.AnnAssign) else []
    return any(isinstance(child, ast.Name) and child.id == name for target in targets for child in ast.walk(target))
