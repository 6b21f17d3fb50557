"""How the commands of scripts/compare-libraries end."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / "scripts"
PROGRAM = """
import signal, sys
sys.path.append(sys.argv[1])
from comparison import command

number = signal.Signals[sys.argv[2]]
signal.signal(number, signal.Handlers[sys.argv[3]])

def main():
    try:
        signal.raise_signal(number)
    finally:
        print("cleaned up")

command.run(main)
"""


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM], ids=lambda number: number.name)
@pytest.mark.parametrize("inherited", ["SIG_DFL", "SIG_IGN"])
def test_a_signal_ends_a_command_cleanly_unless_its_caller_ignores_it(number, inherited):
    ended = subprocess.run([sys.executable, "-c", PROGRAM, SCRIPTS, number.name, inherited], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout) == (0 if inherited == "SIG_IGN" else 128 + number, "cleaned up\n"), ended.stderr
