package socket

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"

	"kvferry/internal/kernel"
)

// NoGroup restricts a socket to the node's user and root.
const NoGroup = -1

// LookupGroup returns the ID for a group's name or number, or NoGroup for "". A number needs no entry in
// the group database, which containers often lack.
func LookupGroup(name string) (int, error) {
	if name == "" {
		return NoGroup, nil
	}
	if id, err := strconv.ParseUint(name, 10, 31); err == nil {
		return int(id), nil
	}
	g, err := user.LookupGroup(name)
	if err != nil {
		return NoGroup, fmt.Errorf("engine socket group: got %q, want the name or number of a group: %w", name, err)
	}
	return strconv.Atoi(g.Gid)
}

// openTo lets a group connect. The mode changes last, so that the file's initial group never has access.
func openTo(path string, group int) error {
	if group == NoGroup {
		return nil
	}
	if err := os.Lchown(path, -1, group); err != nil {
		return fmt.Errorf("engine socket group: got %d, want a group that the node's user belongs to: %w", group, err)
	}
	return os.Chmod(path, 0o660)
}

// checkUser admits the node's user, root and the members of group. It does not rely on the socket
// file's mode, because a connected process can access memory and learn about requests. It returns the
// process ID, or 0 for a process in another PID namespace.
func checkUser(conn *net.UnixConn, group int) (process int32, err error) {
	peer, err := peerOf(conn)
	if err != nil {
		return 0, fmt.Errorf("read peer credentials: %w", err)
	}
	own := os.Geteuid()
	if peer.Uid == 0 || int(peer.Uid) == own {
		return peer.Pid, nil
	}
	refusal := fmt.Errorf("process %d belongs to user %d, want %d, the user of the node, or root", peer.Pid, peer.Uid, own)
	if group == NoGroup {
		return 0, refusal
	}
	groups, err := groupsOf(conn)
	if slices.Contains(append(groups, peer.Gid), uint32(group)) {
		return peer.Pid, nil
	}
	return 0, errors.Join(fmt.Errorf("%w, or a member of group %d", refusal, group), err)
}

// peerOf returns the credentials of the connected process.
func peerOf(conn *net.UnixConn) (peer *kernel.Credentials, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	e := raw.Control(func(fd uintptr) { peer, err = kernel.PeerCredentials(int(fd)) })
	return peer, errors.Join(e, err)
}

// groupsOf returns the supplementary groups that the process had when it connected.
func groupsOf(conn *net.UnixConn) ([]uint32, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var groups []uint32
	if e := raw.Control(func(fd uintptr) { groups, err = kernel.PeerGroups(fd) }); e != nil {
		return nil, e
	}
	if err != nil {
		return nil, fmt.Errorf("read peer groups: %w", err)
	}
	return groups, nil
}
