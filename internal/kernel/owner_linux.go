//go:build !kvferry_portable

package kernel

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// diagID, diagRequest and diagAnswer are structures of sock_diag(7), the last two after their netlink headers.
type (
	diagID struct {
		Port, PeerPort [2]byte
		IP, PeerIP     [16]byte
		Interface      uint32
		Cookie         uint64
	}
	diagRequest struct {
		Header                 unix.NlMsghdr
		Family, Protocol, _, _ uint8
		States                 uint32
		ID                     diagID
	}
	diagAnswer struct {
		Header      unix.NlMsghdr
		_           uint32
		ID          diagID
		_           [3]uint32
		User, Inode uint32
	}
)

// SocketOwner returns the user who has the client's end of a TCP connection open. Its cost does not depend on other sockets.
// It finds none if the kernel lacks the module for that, as under gVisor, or if the socket is bound to a device.
func SocketOwner(client, server netip.AddrPort) (user uint64, found bool) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, false
	}
	defer unix.Close(fd)
	q := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, ID: diagID{Cookie: ^uint64(0)}}
	q.Header = unix.NlMsghdr{Len: uint32(binary.Size(q)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if client.Addr().Unmap().Is4() {
		q.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(q.ID.Port[:], client.Port())
	binary.BigEndian.PutUint16(q.ID.PeerPort[:], server.Port())
	copy(q.ID.IP[:], client.Addr().Unmap().AsSlice())
	copy(q.ID.PeerIP[:], server.Addr().Unmap().AsSlice())
	request, _ := binary.Append(nil, binary.NativeEndian, q) // its size is fixed
	_, _ = unix.Write(fd, request)                           // after a failure, there is nothing to read
	var a diagAnswer
	answer := make([]byte, binary.Size(a))
	n, _ := unix.Read(fd, answer)
	if n != len(answer) {
		return 0, false
	}
	_, _ = binary.Decode(answer, binary.NativeEndian, &a)
	isSocket := a.Header.Type == unix.SOCK_DIAG_BY_FAMILY
	isConnected := a.ID.PeerPort == q.ID.PeerPort // without such a connection, the kernel answers with a listener at the client's port
	isOpen := a.Inode != 0                        // a closed socket may count as root's, whoever opened it
	return uint64(a.User), isSocket && isConnected && isOpen
}
