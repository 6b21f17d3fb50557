"""Provides what the servers need: ports, KVFerry's package and the model."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import socket
from pathlib import Path

from . import environment, progress
from .processes import free_ports
from .progress import Failure
from .sglang import HOST, Ports


def claim_ports(port: str) -> Ports:
    """Returns free ports: the given one for the router, the next for the page, and any others for the rest."""
    if not port.isdecimal() or not 0 < int(port) < 65535:
        raise Failure(f"PORT: got {port}, want a number from 1 to 65534")
    router, page = int(port), int(port) + 1
    for number in (router, page):
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections of an earlier run may linger
            try:
                listener.bind((HOST, number))
            except OSError as error:
                wanted = f"the router and the page need {router} and {page}"
                raise Failure(f"port {number}: {error.strerror}; {wanted}. Choose others with make serve PORT=NUMBER") from None
    return Ports(router, page, *[other for other in free_ports(6) if other not in (router, page)][:4])


def claim_folder(project: Path, port: int) -> Path:
    """Returns the folder for the logs and the package of the run on a port. It is locked until this process ends."""
    folder = project / ".cache" / "serve" / str(port)
    folder.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Failure(f"another make serve is starting on port {port}. End it, or run make serve PORT=NUMBER") from None
    return folder


def install_project(python: Path, project: Path, folder: Path) -> Path:
    """Returns a folder with the package kvferry, which is built again if a file of the project has changed."""
    site, mark = folder / "site", folder / "site" / "sources"
    sources = fingerprint(project)
    if not mark.exists() or mark.read_text() != sources:
        shutil.rmtree(site, ignore_errors=True)
        environment.install(python, project, site)
        mark.write_text(sources)
    return site


def fingerprint(project: Path) -> str:
    """Returns a text that changes if a file of the project is added, removed or written."""
    digest = hashlib.sha256()
    for parent, folders, files in os.walk(project):
        folders[:] = sorted(name for name in folders if not name.startswith(".") and name != "__pycache__")
        for name in sorted(files):
            status = Path(parent, name).lstat()
            digest.update(f"{parent}/{name} {status.st_size} {status.st_mtime_ns}\n".encode(errors="replace"))
    return digest.hexdigest()


def fetch_model(python: Path, model: str, folder: Path) -> tuple[Path, int]:
    """Returns the folder of a model and the bytes of its weights. model is a folder, or a name on the Hugging Face Hub."""
    files = Path(model).expanduser().absolute()
    if not files.is_dir():
        command, path = [str(python), "-m", "serve.download", model], {"PYTHONPATH": str(Path(__file__).parent.parent)}
        try:
            files = Path(progress.run(f"fetching {model}", command, folder / "download.log", path))
        except Failure as failure:
            raise Failure(f"{failure}\nMODEL must be a folder, or a name on the Hugging Face Hub. A gated model needs HF_TOKEN.") from None
    weights = sum(file.stat().st_size for file in files.glob("*.safetensors"))
    if not weights:
        raise Failure(f"MODEL: got no *.safetensors in {files}, want a chat model in Hugging Face's format")
    return files, weights
