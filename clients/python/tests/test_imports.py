"""The dependencies between the client's modules."""

from __future__ import annotations

import ast
import graphlib
import unittest
from pathlib import Path
from typing import Iterator

import parley

MODULES = {path.stem: path for path in Path(parley.__file__).parent.glob("*.py")}


def imported_names(source: str) -> Iterator[str]:
    """Yield the absolute name of every import, including those inside functions and under TYPE_CHECKING."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = "parley" if node.level else None
            yield from (".".join(filter(None, [package, node.module, alias.name])) for alias in node.names)


def dependencies(source: str) -> set[str]:
    """Return the client's modules that source imports."""
    found = set()
    for name in imported_names(source):
        package, *rest = name.split(".")
        if package == "parley":
            found.add(rest[0] if rest and rest[0] in MODULES else "__init__")
    return found


class Imports(unittest.TestCase):
    def test_there_is_no_import_cycle(self) -> None:
        graph = {name: dependencies(path.read_text(encoding="utf-8")) for name, path in MODULES.items()}
        graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, which lists the modules

    def test_every_form_of_import_counts(self) -> None:
        for source, module in {
            "import os, parley": "__init__",
            "from . import Client": "__init__",
            "from . import _gevent": "_gevent",
            "def f(): from parley.blocking import Client": "blocking",
            "if TYPE_CHECKING: from ._session import Session": "_session",
        }.items():
            self.assertEqual(dependencies(source), {module}, source)
