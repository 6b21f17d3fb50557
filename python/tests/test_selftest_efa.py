"""Runs the selftest on the stand-in for EFA's cards."""

from __future__ import annotations

import pytest
from engines import aws
from engines.report import Skip

from kvferry.node import program
from kvferry.selftest import verdicts
from test_selftest import RIGHT, Selftest, two_hosts

FENCED = "no byte lands after a fence during a read"


@pytest.fixture(scope="module")
def fabric(tmp_path_factory):
    try:
        made = aws.Fabric(tmp_path_factory.mktemp("efa"))
        made.ask("add", "small")  # finds out whether libefa is there
    except Skip as why:
        pytest.skip(str(why))
    return made


def on(host):
    return {"fault": f"from kvferry.node import program; program.path = lambda: '{host.program}'"}


@pytest.mark.long
@pytest.mark.parametrize(("kind", "result"), [("p6", RIGHT), ("without-reads", "not available")])
def test_one_host_tries_efa_in_the_place_of_verbs(short_path, fabric, kind, result):
    report = Selftest(short_path, "--device", "cpu", "--no-speed", **on(aws.Host(fabric, kind, program.path()))).end(0)[1]
    assert f"ring by efa: {result}" in report and "verbs" not in report and "WARNING" not in report, report
    assert (f"efa: {FENCED}" in report) == (result == RIGHT), report


@pytest.mark.long
@pytest.mark.parametrize("blocked", [False, True])
def test_two_hosts_warn_unless_efa_carries_the_caches(short_path, fabric, blocked):
    hosts = {role: aws.Host(fabric, "small", program.path()) for role in verdicts.ROLES}
    wanted = [f"efa at prefill: {FENCED}", f"efa at decode: {FENCED}", "between the hosts, ring by efa"]
    if blocked:
        hosts["decode"].fail_reads()
        wanted[1:] = "WARNING: efa at decode: a fence during a read cannot be tried", "WARNING: both hosts have EFA NICs", "ring by tcp"
    options = {role: on(host) | {"KVFERRY_PROVIDERS": "efa,tcp"} for role, host in hosts.items()}
    for side in two_hosts(short_path, "--device", "cpu", "--no-speed", **options):
        report = side.end(0)[1]
        assert all(line in report for line in wanted) and report.count("WARNING") == 2 * blocked, report


def test_a_card_that_does_not_cancel_fails_the_selftest():
    hosts = [{}, {"cancel_read": {"verdict": "not-cancelled", "why": "rdmap79s0: ..."}}]
    lines = [finding.line() for finding in verdicts.fences(hosts, one_host=False)]
    assert lines == ["FAILED: efa at decode: a fence does not cancel the NIC's reads"]
