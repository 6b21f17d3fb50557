"""Runs the native library's tests again, under the address and thread sanitizers."""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
TESTS = "test_connection.py", "test_orders.py", "test_host_copies.py", "test_guest.py"
# Each has the compiler's option, its runtime, and a planted fault with its report.
SANITIZERS = {
    "address": (
        "address,undefined",
        "libasan.so",
        "connection.c",
        "malloc(sizeof *frame + length)",
        "malloc(length + 8)",
        "buffer-overflow",
    ),
    "thread": ("thread", "libtsan.so", "queue.c", "pthread_mutex_lock(&q->lock);\n\tbool open", "bool open", "ThreadSanitizer"),
}


def run(folder, sanitizer, *arguments, planted=False):
    option, runtime, file, old, new, _ = SANITIZERS[sanitizer]
    found = subprocess.run(["gcc", f"-print-file-name={runtime}"], capture_output=True, text=True).stdout if shutil.which("gcc") else ""
    if not os.path.isabs(found):
        pytest.skip(f"needs gcc with {runtime}")
    sources = Path(shutil.copytree(HERE.parent / "native", folder / "native"))
    if planted:
        (sources / file).write_text((sources / file).read_text().replace(old, new))
    build = runpy.run_path(str(HERE.parent / "wheel" / "build_library.py"))["build"]
    build(sources, library := folder / "library.so", ["-Og", "-g", f"-fsanitize={option}", "-fno-sanitize-recover=all"])
    variables = {"LD_PRELOAD": found.strip(), "KVFERRY_TEST_LIBRARY": str(library), "OPENBLAS_NUM_THREADS": "1"}
    variables |= {
        "ASAN_OPTIONS": "detect_leaks=0",
        "TSAN_OPTIONS": "halt_on_error=1 report_thread_leaks=0",
    }  # test_guest.py looks for leaks
    # The sanitizers of gcc 12 cannot cope with the wide random addresses of newer kernels.
    command = ["setarch", "-R", "env", *(f"{name}={value}" for name, value in variables.items()), sys.executable, "-m", "pytest"]
    done = subprocess.run([*command, "-xqs", "-p", "no:cacheprovider", *arguments], cwd=HERE, capture_output=True, text=True, timeout=600)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("sanitizer", SANITIZERS)
def test_a_sanitizer_finds_nothing(tmp_path, sanitizer):
    code, output = run(tmp_path, sanitizer, *(name for name in TESTS if (sanitizer, name) != ("thread", "test_host_copies.py")))
    assert code == 0 and "Sanitizer" not in output, output


@pytest.mark.skipif("KVFERRY_TEST_TURN" in os.environ, reason="left out: runs with --full")
@pytest.mark.parametrize("sanitizer", SANITIZERS)
def test_a_sanitizer_finds_a_planted_fault(tmp_path, sanitizer):
    code, output = run(tmp_path, sanitizer, "test_orders.py", "-k", "keeps_its_pages", planted=True)
    assert code != 0 and SANITIZERS[sanitizer][-1] in output, output
