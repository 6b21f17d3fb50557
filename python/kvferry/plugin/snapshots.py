"""Remembers the folders from which the engine has loaded models of the hub. A branch may have moved to another snapshot since."""

from __future__ import annotations

from pathlib import Path

_folders: dict[tuple[str, str | None], Path] = {}  # by a model's name and download_dir


def note(name: str, download_dir: str | None, folder: str) -> None:
    """Notes the folder that the engine loads. The first one counts, because a draft from the same repository comes later."""
    _folders.setdefault((name, download_dir), Path(folder))


def forget() -> None:
    """Drops all notes, before the engine loads a checkpoint anew."""
    _folders.clear()


def noted(name: str, download_dir: str | None) -> Path | None:
    """Returns the folder from which the engine has loaded a model, if that is known.

    A folder outside download_dir does not count. The last release knows only the name of such weights, and must pair with this one.
    """
    folder = _folders.get((name, download_dir))
    is_outside = folder and download_dir and not folder.resolve().is_relative_to(Path(download_dir).resolve())
    return None if is_outside else folder
