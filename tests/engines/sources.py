"""Stand-ins for a model hub and for S3, on loopback. The engines reach them with their real clients."""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections.abc import Callable, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import parse_qs, unquote, urlsplit

from serve import environment

STREAMER = (
    "runai-model-streamer==0.19.0", "runai-model-streamer-s3==0.19.0", "humanize==4.17.0",
    "boto3==1.45.15", "botocore==1.45.15", "s3transfer==0.19.6", "jmespath==1.1.0", "python-dateutil==2.9.0.post0", "six==1.17.0",
)  # fmt: skip
URL = "s3://models/latest"
SAMPLE = "the sample of the checkpoint in the object store"
OWN_URL = "Start the server again, and give each checkpoint its own URL"
ONLY_THE_URL = f"only the URL of the checkpoint {URL} is compared"

Reply = tuple[HTTPStatus, bytes, dict[str, str]]
_Self = TypeVar("_Self", bound="_Service")


def files_of(folder: Path) -> dict[str, bytes]:
    """Returns the content of a folder's files, by name."""
    return {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}


class _Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_: Any) -> None:
        """Ignores clients that have left."""


class _Service:
    """Serves `reply` while it is entered."""

    def __enter__(self: _Self) -> _Self:
        reply = self.reply

        class Handler(BaseHTTPRequestHandler):
            protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

            def log_message(self, *_: Any) -> None:
                pass

            def do_GET(self) -> None:
                status, content, headers = reply(self)
                self.send_response(status)
                for name, value in (headers | {"Content-Length": str(len(content))}).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(content if self.command == "GET" else b"")

            def do_HEAD(self) -> None:
                self.do_GET()

        self._server, self._ended = _Server(("127.0.0.1", 0), Handler), threading.Event()
        self.address = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._server.shutdown()
        self._server.server_close()

    def reply(self, request: BaseHTTPRequestHandler) -> Reply:
        raise NotImplementedError


class Hub(_Service):
    """Has repositories with a branch `main`."""

    def __init__(self) -> None:
        self.on_weights: Callable[[], object] = lambda: None  # runs when a client downloads weights
        self._commits: dict[str, Mapping[str, bytes]] = {}
        self._main: dict[str, str] = {}

    def commit(self, repository: str, files: Mapping[str, bytes]) -> None:
        """Moves a repository's branch to a commit with these files."""
        commit = _tag(json.dumps({name: _tag(content) for name, content in files.items()}).encode())
        self._commits[commit], self._main[repository] = files, commit

    def variables(self, home: Path) -> dict[str, str]:
        """Returns the variables of a server that uses this hub, and has its cache in a folder."""
        return {
            "HF_ENDPOINT": self.address, "HF_HOME": str(home), "HF_HUB_CACHE": str(home / "hub"), "HF_HUB_OFFLINE": "0",
            "HF_HUB_DISABLE_XET": "1", "HF_HUB_DISABLE_IMPLICIT_TOKEN": "1", "no_proxy": "*",
        }  # fmt: skip

    def reply(self, request: BaseHTTPRequestHandler) -> Reply:
        path = unquote(urlsplit(request.path).path)
        found = re.fullmatch(r"/(?:api/models/)?([^/]+/[^/]+)(?:/(resolve|revision|tree)/([^/]+)/?(.*))?", path)
        if not found or found[1] not in self._main:
            return HTTPStatus.NOT_FOUND, b"{}", {"X-Error-Code": "RepoNotFound"}
        repository, kind, revision, name = found.groups()
        commit = revision if revision in self._commits else self._main[repository]
        files = self._commits[commit]
        if kind in (None, "revision"):
            described = {"id": repository, "sha": commit, "tags": [], "siblings": [{"rfilename": one} for one in files]}
            return HTTPStatus.OK, json.dumps(described).encode(), {}
        if kind == "tree" and not name:
            listed = [{"type": "file", "path": one, "size": len(content), "oid": _tag(content)} for one, content in files.items()]
            return HTTPStatus.OK, json.dumps(listed).encode(), {}
        if name not in files:
            return HTTPStatus.NOT_FOUND, b"{}", {"X-Error-Code": "EntryNotFound", "X-Repo-Commit": commit}
        if request.command == "GET" and name.endswith(".safetensors"):
            self.on_weights()
        return HTTPStatus.OK, files[name], {"X-Repo-Commit": commit, "ETag": f'"{_tag(files[name])}"'}


class Bucket(_Service):
    """Has one checkpoint at URL."""

    def __init__(self, model: Path) -> None:
        self.hangs = False  # for the first sample of a file, but for no read of an engine
        self.publish(model)

    def publish(self, model: Path) -> None:
        """Replaces the checkpoint."""
        self._objects = {f"latest/{name}": (content, f'"{_tag(content)[:32]}"') for name, content in files_of(model).items()}

    def variables(self, common: Mapping[str, str], cache: Path) -> dict[str, str]:
        """Returns the further variables of a server that streams from this bucket. Installs the streamer."""
        packages = environment.overlay(STREAMER)
        # The streamer expects its library for S3 in its own site-packages.
        libraries = [str(file.parent) for package in packages for file in package.rglob("libstreamers3.so")]
        return {
            "PYTHONPATH": ":".join([common["PYTHONPATH"], *map(str, packages)]),
            "LD_LIBRARY_PATH": ":".join(filter(None, [*libraries, common.get("LD_LIBRARY_PATH")])),
            "AWS_ENDPOINT_URL": self.address, "RUNAI_STREAMER_S3_ENDPOINT": self.address, "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING": "0",
            "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true", "no_proxy": "*", "HF_HUB_OFFLINE": "1",
            "RUNAI_STREAMER_S3_REQUEST_TIMEOUT_MS": "60000", "RUNAI_STREAMER_MEMORY_LIMIT": str(64 << 20),
            "SGLANG_CACHE_DIR": str(cache), "VLLM_ASSETS_CACHE": str(cache),
        }  # fmt: skip

    def reply(self, request: BaseHTTPRequestHandler) -> Reply:
        url = urlsplit(request.path)
        key, prefix = unquote(url.path)[1:].partition("/")[2], parse_qs(url.query).get("prefix", [""])[0]
        if not key:
            listed = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(content)}</Size><ETag>{tag}</ETag></Contents>"
                for name, (content, tag) in self._objects.items()
                if name.startswith(prefix)
            )
            return HTTPStatus.OK, f"<ListBucketResult><IsTruncated>false</IsTruncated>{listed}</ListBucketResult>".encode(), {}
        if key not in self._objects:
            return HTTPStatus.NOT_FOUND, b"<Error><Code>NoSuchKey</Code></Error>", {}
        content, tag = self._objects[key]
        asked = re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("Range", ""))
        if not asked:
            return HTTPStatus.OK, content, {"ETag": tag}
        first = int(asked[1])
        part = content[first : int(asked[2]) + 1 if asked[2] else None]
        if self.hangs and first == 0 and len(part) >= 4096:  # an engine first reads only the length of the header
            self._ended.wait()
        return HTTPStatus.PARTIAL_CONTENT, part, {"ETag": tag, "Content-Range": f"bytes {first}-{first + len(part) - 1}/{len(content)}"}


def _tag(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:40]
