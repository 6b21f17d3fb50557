"""Healthy fleets that serve nothing. Each function starts one and returns its nodes. No critical alert may fire for them."""

from cluster import Cluster, Node, attach

from kvferry import Size

engines = []  # keeps them attached


def _host(folder, name, role, servers=2, **more):
    """Starts servers of one role whose nodes join each other, as on one host."""
    nodes = []
    for number in range(servers):
        nodes.append(Node(folder, f"{name}-{number}", nodes[0] if nodes else None))
        engines.append(attach(nodes[-1].socket, role, f"{name}-{number}", **more))
    return nodes


def only_prefill(folder):
    return _host(folder, "only-prefill", "prefill")


def only_decode(folder):
    return _host(folder, "only-decode", "decode")


def roles_that_have_not_met(folder):
    return _host(folder, "unmet-p", "prefill", servers=1) + _host(folder, "unmet-d", "decode")


def starting(folder):
    """Prefill is ready. One decode server has only its node, and another one rank of two."""
    nodes = _host(folder, "starting-p", "prefill", servers=1)
    nodes += [Node(folder, name, nodes[0]) for name in ("starting-empty", "starting-half")]
    engines.append(attach(nodes[-1].socket, "decode", "half", size=Size(dp=2)))
    return nodes


def idle_after_a_request(folder):
    c = Cluster(folder, "idle")
    c.request()
    engines.extend([c.prefill, c.decode])
    return [c.p, c.d]


def replaced_while_idle(folder):
    """Prefill has served a decode server that has stopped. It would meet the new one at the next request."""
    c = Cluster(folder, "replaced")
    c.request()
    c.decode.close()
    c.d.process.terminate()
    engines.append(c.prefill)
    return [c.p, *_host(folder, "replaced-new", "decode", servers=1)]


def ranks_with_both_roles(folder):
    """Two servers of vLLM with data parallelism and kv_both. Not even a warning may fire for them."""
    nodes = []
    for server in ("both-a", "both-b"):
        nodes.append(Node(folder, server, nodes[0] if nodes else None))
        for rank in range(2):
            engines.append(attach(nodes[-1].socket, "prefill", f"{server}_dp{rank}", both_roles=True))
            engines.append(attach(nodes[-1].socket, "decode", f"{server}_dp{rank}.decode", both_roles=True))
    return nodes


FLEETS = [only_prefill, only_decode, roles_that_have_not_met, starting, idle_after_a_request, replaced_while_idle, ranks_with_both_roles]
