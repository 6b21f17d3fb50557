"""How a build gets Go's toolchain from the user's proxies. tests/wheels/image fetches the real one."""

from __future__ import annotations

import base64
import contextlib
import http.server
import importlib
import io
import shutil
import socket
import ssl
import subprocess
import threading
import time
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
OPENSSL = shutil.which("openssl")
GO = '#!/bin/sh\necho "$GOROOT $GOTOOLCHAIN"\n'


@pytest.fixture
def toolchain(monkeypatch, tmp_path):
    """The module on a machine without Go. Its pin is that of `archive`."""
    monkeypatch.syspath_prepend(ROOT / "python/wheel")
    module = importlib.import_module("toolchain")
    monkeypatch.setattr(module.shutil, "which", lambda name: None)
    monkeypatch.setattr(module, "SUMS", {module.platform.machine(): ("any", module.module_sum(archive(module)))})
    for name, value in {"XDG_CACHE_HOME": tmp_path / "cache", "GOENV": "off", "GOPROXY": "off", "no_proxy": "*"}.items():
        monkeypatch.setenv(name, str(value))
    return module


def archive(toolchain, go=GO, compression=zipfile.ZIP_STORED):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", compression) as files:
        for name, text in {"bin/go": go, "pkg/tool/linux_any/compile": GO, "src/_go.mod": "module std"}.items():
            files.writestr(f"{toolchain.MODULE}@v0.0.1-{toolchain.RELEASE}.linux-any/{name}", text)
    return packed.getvalue()


class Proxy(http.server.BaseHTTPRequestHandler):
    """The first folder of the path says how it answers."""

    def do_GET(self):
        kind, content = self.path.split("/")[1], self.server.content
        self.server.asked.append(kind)
        is_known = self.headers.get("Authorization") == "Basic " + base64.b64encode(b"me:se@cret").decode()
        time.sleep(1.5 if kind == "slow" else 0)
        self.send_response(int(kind) if kind.isdecimal() else 401 if kind == "private" and not is_known else 200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[: len(content) // 2] if kind == "cut" else content)

    def log_message(self, *_):
        pass


@pytest.fixture
def proxy(toolchain, monkeypatch):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        server.content, server.asked = archive(toolchain), []
        server.address = f"127.0.0.1:{server.server_port}"
        server.use = lambda value: monkeypatch.setenv("GOPROXY", value.replace("~", f"http://{server.address}/"))
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


def provide(toolchain, tmp_path):
    return toolchain.provide(ROOT, tmp_path / f"scratch-{time.monotonic_ns()}")


def refusal(toolchain, tmp_path):
    with pytest.raises(SystemExit) as raised:
        provide(toolchain, tmp_path)
    assert not list(tmp_path.glob("scratch-*")) and not list(tmp_path.glob("cache/**/*.zip"))
    return str(raised.value)


def test_the_pinned_release_is_that_of_go_mod(toolchain):
    assert f"\ntoolchain {toolchain.RELEASE}\n" in (ROOT / "go.mod").read_text(), "pin the new checksums in python/wheel/toolchain.py"


def test_the_hash_is_that_of_go_sum(toolchain):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as files:
        files.writestr("go.mod", "module golang.org/toolchain\n")
    assert toolchain.module_sum(packed.getvalue()) == "h1:8wlg68NqwW7eMnI1aABk/C2pDYXj8mrMY4TyRfiLeS0="  # from sum.golang.org


def test_the_toolchain_is_fetched_once_and_ignores_the_settings_of_another_go(toolchain, proxy, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("GOROOT", "/an/old/go")
    monkeypatch.setenv("GOTOOLCHAIN", "go1.22.0")
    proxy.use("~good")
    for _ in range(2):
        go = provide(toolchain, tmp_path)
        goroot = Path(go.program).parents[1]
        for program in (go.program, goroot / "pkg/tool/linux_any/compile"):
            assert subprocess.check_output([program], env=go.environment, text=True) == f"{goroot} local\n"
        assert (goroot / "src/go.mod").exists()
    assert proxy.asked == ["good"]
    said = capsys.readouterr().err
    assert f"fetching http://{proxy.address}/good/golang.org/toolchain/@v/" in said and " MB\n" in said


@pytest.mark.parametrize(("status", "asked"), [(0, []), (1, ["good"])])
def test_the_machines_go_is_used_if_it_can_read_go_mod(toolchain, proxy, tmp_path, monkeypatch, status, asked):
    own = tmp_path / "go"
    own.write_text(f'#!/bin/sh\n[ "$GOPROXY" = off ] && exit {status}\n')
    own.chmod(0o755)
    monkeypatch.setattr(toolchain.shutil, "which", lambda name: str(own))
    proxy.use("~good")
    assert (provide(toolchain, tmp_path).program == str(own)) == (not asked) and proxy.asked == asked


@pytest.mark.parametrize(
    ("value", "asked"),
    [
        ("~good/,~500", "good"),
        ("~404, ~410,~good", "404 410 good"),
        ("~500|~cut|~good", "500 cut good"),
        ("file:///no/such/folder,~good", "good"),
        ("~slow", "slow"),
    ],
)
def test_the_proxies_are_asked_in_gos_order(toolchain, proxy, tmp_path, monkeypatch, value, asked):
    monkeypatch.setattr(toolchain.goproxy, "CONNECT_S", 1)
    proxy.use(value)
    provide(toolchain, tmp_path)
    assert proxy.asked == asked.split()


@pytest.mark.parametrize(
    ("value", "asked", "cause"),
    [
        ("off", "", "allows no download"),
        ("~404,off,~good", "404", "404"),
        ("~403,~good", "403", "403"),
        ("~cut,~good", "cut", "the download has ended after"),
        ("nonsense://", "", "nonsense"),
    ],
)
def test_a_failed_download_names_its_cause_and_the_wheel(toolchain, proxy, tmp_path, value, asked, cause):
    proxy.use(value)
    said = refusal(toolchain, tmp_path)
    assert cause in said and "make wheels" in said and proxy.asked == asked.split()


def test_a_network_that_drops_packets_ends_the_build(toolchain, older_go, tmp_path, monkeypatch):
    monkeypatch.setattr(toolchain.goproxy, "CONNECT_S", 0.2)
    with contextlib.ExitStack() as stack:
        full = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        stack.enter_context(socket.create_connection(full.getsockname()))
        monkeypatch.setenv("GOPROXY", f"http://127.0.0.1:{full.getsockname()[1]}")
        said = refusal(toolchain, tmp_path)
    assert "timed out" in said and "make wheels" in said


def test_entries_without_a_scheme_and_direct_mean_what_they_do_in_go(toolchain):
    urls = [proxy.url for proxy in toolchain.goproxy.parse("proxy.test/go/,direct,never.test")]
    assert urls == ["https://proxy.test/go", toolchain.goproxy.DIRECT]


def test_the_proxy_of_go_env_counts_unless_the_environment_has_one(toolchain, tmp_path, monkeypatch):
    (tmp_path / "go").mkdir()
    (tmp_path / "go/env").write_text("GONOPROXY=a.test\nGOPROXY=https://b.test\n")
    monkeypatch.delenv("GOENV")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert toolchain.goproxy.setting() == "off"
    monkeypatch.delenv("GOPROXY")
    assert toolchain.goproxy.setting() == "https://b.test"


def test_a_password_reaches_its_proxy_and_no_message(toolchain, proxy, tmp_path, capsys):
    proxy.use(f"http://me:wrong-secret@{proxy.address}/private")
    said = refusal(toolchain, tmp_path)
    proxy.use(f"http://me:se%40cret@{proxy.address}/private")
    provide(toolchain, tmp_path)
    assert "401" in said and "cret" not in said + capsys.readouterr().err


@pytest.mark.parametrize("kind", ["changed", "page", "empty", "flipped"])
def test_other_bytes_are_refused(toolchain, proxy, tmp_path, kind):
    flipped = proxy.content.replace(b"module std", b"module stD")
    proxy.content = {"changed": archive(toolchain, GO + "#"), "page": b"<html>Sign in</html>", "empty": b"", "flipped": flipped}[kind]
    proxy.use("~good")
    assert "checksum of golang.org/toolchain@" in refusal(toolchain, tmp_path)


def test_a_proxy_may_pack_the_files_again(toolchain, proxy, tmp_path):
    proxy.content = archive(toolchain, compression=zipfile.ZIP_DEFLATED)
    proxy.use("~good")
    assert Path(provide(toolchain, tmp_path).program).read_text() == GO


@pytest.mark.parametrize("kind", ["empty", "half", "changed"])
def test_a_damaged_cache_is_fetched_again(toolchain, proxy, tmp_path, kind):
    proxy.use("~good")
    provide(toolchain, tmp_path)
    (cached,) = tmp_path.glob("cache/**/*.zip")
    cached.write_bytes({"empty": b"", "half": proxy.content[:200], "changed": archive(toolchain, "other")}[kind])
    assert Path(provide(toolchain, tmp_path).program).read_text() == GO
    assert proxy.asked == ["good", "good"] and cached.read_bytes() == proxy.content


def hinder(toolchain, proxy, monkeypatch, obstacle):
    """Keeps the build from getting a toolchain that runs. None of these stops an older Go from fetching one."""
    proxy.use("~401" if obstacle == "login" else "~good")
    if obstacle == "processor":
        monkeypatch.setattr(toolchain.platform, "machine", lambda: "ppc64le")
    if obstacle == "noexec":
        monkeypatch.setattr(Path, "chmod", lambda path, mode: None)


@pytest.fixture
def older_go(toolchain, tmp_path, monkeypatch):
    """A Go that can build go.mod only if it may fetch the toolchain."""
    own = tmp_path / "go"
    own.write_text('#!/bin/sh\n[ "$GOPROXY" != off ]\n')
    own.chmod(0o755)
    monkeypatch.setattr(toolchain.shutil, "which", lambda name: str(own))
    return str(own)


@pytest.mark.parametrize("obstacle", ["login", "processor", "noexec"])
def test_an_older_go_fetches_the_toolchain_if_the_build_cannot(toolchain, proxy, older_go, tmp_path, monkeypatch, obstacle):
    hinder(toolchain, proxy, monkeypatch, obstacle)
    assert provide(toolchain, tmp_path).program == older_go


@pytest.mark.parametrize(("obstacle", "cause"), [("login", "401"), ("processor", "got ppc64le"), ("noexec", "TMPDIR")])
def test_without_an_older_go_the_error_names_the_obstacle(toolchain, proxy, tmp_path, monkeypatch, obstacle, cause):
    hinder(toolchain, proxy, monkeypatch, obstacle)
    with pytest.raises(SystemExit, match=cause):
        provide(toolchain, tmp_path)


def test_an_older_go_is_not_asked_after_other_bytes(toolchain, proxy, older_go, tmp_path):
    proxy.content = archive(toolchain, GO + "#")
    proxy.use("~good")
    assert "checksum" in refusal(toolchain, tmp_path)


@pytest.mark.skipif(OPENSSL is None, reason="needs openssl")
@pytest.mark.parametrize(
    ("trusted", "address", "why"), [("ca", "127.0.0.1", ""), ("other", "127.0.0.1", "issuer"), ("ca", "127.0.0.2", "mismatch")]
)
def test_a_proxy_that_inspects_tls_needs_only_what_go_asks_of_its_certificate(toolchain, tmp_path, monkeypatch, trusted, address, why):
    def issue(name, *more):
        request = (
            f"req -config conf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"
        )
        subprocess.run([OPENSSL, *request.split(), "-addext", *more], cwd=tmp_path, check=True, capture_output=True)

    (tmp_path / "conf").write_text("[req]\ndistinguished_name=d\n[d]\n")
    for authority in "ca", "other":
        issue(authority, "basicConstraints=CA:TRUE")  # the strict rules want this marked as critical
    issue("proxy", f"subjectAltName=IP:{address}", "-CA", "ca.pem", "-CAkey", "ca.key")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "proxy.pem", tmp_path / "proxy.key")
    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as server:
        server.content, server.asked, server.socket = archive(toolchain), [], context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()
        monkeypatch.setenv("GOPROXY", f"https://127.0.0.1:{server.server_port}/good")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / f"{trusted}.pem"))
        assert why in refusal(toolchain, tmp_path) if why else provide(toolchain, tmp_path)
