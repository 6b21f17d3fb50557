package rdma

import (
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"kvferry/internal/hostmem"
	"kvferry/transport/rdma/internal/memfd"
)

// Memory is memory that a provider can register: a sealed memfd, mapped shared.
// It is never part of the Go heap, so the garbage collector neither moves nor
// scans it, and its file descriptor can be handed to another process.
//
// It begins where a huge page can, so that whatever gives it huge pages, by another
// mapping of the file too, gives them to this one.
type Memory struct {
	name     string
	file     *os.File
	bytes    []byte
	unmap    func() error
	near     Near
	device   *DMABuf // nil: it is of this process
	ownsFile bool    // of the device
}

// Near says what memory is near to, for providers that have a choice of devices. The
// zero value says nothing.
type Near struct {
	Devices []string // of the provider, by name, such as mlx5_0: those, whatever else is known
	PCI     string   // address of the GPU, or of what else the memory is of, such as 0000:17:00.0
	NUMA    *int     // node
}

// SetNear says what the memory is near to. It is called before Register.
func (m *Memory) SetNear(n Near) { m.near = n }

// Near is what SetNear was given.
func (m *Memory) Near() Near { return m.near }

// DMABuf is memory of a device, such as a GPU, that another process or driver exported.
type DMABuf struct {
	File   *os.File // the dma-buf; it stays its owner's
	Offset uint64   // of the memory in the dma-buf: an allocator exports more than was asked for
	Addr   uint64   // the device's own address of the memory, by which peers name it
	Bytes  uint64
}

// NewDeviceMemory makes memory of a dma-buf. It has no Bytes: only providers that
// register the device's memory itself can reach it; others answer ErrDeviceMemory.
func NewDeviceMemory(name string, d DMABuf) (*Memory, error) {
	switch {
	case d.File == nil:
		return nil, fmt.Errorf("memory %q: dma-buf: file is nil", name)
	case d.Bytes == 0 || d.Bytes > 1<<47:
		return nil, fmt.Errorf("memory %q: dma-buf: bytes is %d, want 1 to %d", name, d.Bytes, uint64(1)<<47)
	case d.Offset > 1<<62 || d.Addr > math.MaxUint64-d.Bytes:
		return nil, fmt.Errorf("memory %q: dma-buf: offset %d or address %#x is beyond 64 bits", name, d.Offset, d.Addr)
	}
	if page := uint64(os.Getpagesize()); d.Offset%page != d.Addr%page {
		// ibv_reg_dmabuf_mr(3) wants it: the device maps whole pages.
		return nil, fmt.Errorf("memory %q: dma-buf: offset is %d and address %#x: they are %d and %d bytes into a page of %d, want the same", name, d.Offset, d.Addr, d.Offset%page, d.Addr%page, page)
	}
	return &Memory{name: name, file: d.File, device: &d}, nil
}

// OpenDeviceMemory makes memory of a dma-buf that another process exported. It has a descriptor of its
// own, until Close; that of d stays the caller's.
func OpenDeviceMemory(name string, d DMABuf) (*Memory, error) {
	m, err := NewDeviceMemory(name, d)
	if err != nil {
		return nil, err
	}
	fd, err := unix.FcntlInt(d.File.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("memory %q: duplicate the descriptor: %w", name, err)
	}
	m.file, m.ownsFile = os.NewFile(uintptr(fd), "dma-buf:"+name), true
	m.device.File = m.file
	return m, nil
}

// Device is the dma-buf, nil for memory of this process.
func (m *Memory) Device() *DMABuf { return m.device }

// NewMemory maps n bytes of zeros, n at least 1. The kernel has given all of them when it returns,
// and the memory is sealed against growing and shrinking: whoever maps it is never given SIGBUS.
func NewMemory(name string, n uint64) (*Memory, error) {
	if n == 0 || n > 1<<47 {
		return nil, fmt.Errorf("memory %q: bytes is %d, want 1 to %d", name, n, uint64(1)<<47)
	}
	if err := hostmem.Fits(hostmem.Host, n); err != nil { // the kernel would end the process, in the middle of a room
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	f, err := memfd.Create(name, n)
	if err != nil {
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	if err := memfd.Seal(f, 0); err != nil {
		f.Close()
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	return mapFile(name, f, n)
}

// MapMemory maps all of a memfd that another process made, and has the kernel give what nobody has
// touched yet. The memfd must be sealed against shrinking: else its owner could end this process with SIGBUS. The memory has a descriptor
// of its own; file stays the caller's.
func MapMemory(name string, file *os.File) (*Memory, error) {
	n, err := memfd.Size(int(file.Fd()))
	if err != nil {
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	if n < 1 || n > 1<<47 {
		return nil, fmt.Errorf("memory %q: the memfd has %d bytes, want 1 to %d", name, n, uint64(1)<<47)
	}
	_, ofHost, err := missing(int(file.Fd()), n) // what its owner has not touched
	if err == nil {
		err = hostmem.Fits(hostmem.Host, ofHost)
	}
	if err != nil {
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("memory %q: duplicate the descriptor: %w", name, err)
	}
	return mapFile(name, os.NewFile(uintptr(fd), "memfd:"+name), n)
}

// mapFile allocates and maps n bytes of a memfd. It closes f on an error.
func mapFile(name string, f *os.File, n uint64) (*Memory, error) {
	m := &Memory{name: name, file: f}
	err := reserve(int(f.Fd()), n)
	if err == nil {
		m.bytes, m.unmap, err = memfd.Map(int(f.Fd()), n, unix.PROT_READ|unix.PROT_WRITE)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("memory %q: %w", name, err)
	}
	return m, nil
}

const (
	// reserveBytes is how much reserve asks for at once, some milliseconds. In older kernels a signal undoes what
	// one call has done, and a profiler sends one every 10 ms: a longer call would never end.
	reserveBytes = 4 << 20

	// reserveLook is after how much reserve looks at what the host has free. It goes on while that is
	// reserveSpare: what file systems keep comes free bit by bit.
	reserveCheck = 64 << 20
	reserveSpare = 512 << 20
)

// reserve has the kernel give all n bytes of a memfd. Without it they are given at their first use,
// and where none are left then, the process that uses them ends by SIGBUS.
func reserve(fd int, n uint64) error {
	for at := uint64(0); at < n; {
		if at%reserveCheck == 0 {
			left, ofHost, err := missing(fd, n)
			if err != nil || left == 0 {
				return err
			}
			// The kernel promises more than it has, and then ends processes, not this call.
			if free, err := hostmem.Free(hostmem.Host); err == nil && free < reserveSpare && ofHost > free {
				return fmt.Errorf("reserve %d bytes: %d are taken, and %d are free: want a host, or a container, with as much free memory", n, at, free)
			}
		}
		some := min(n-at, reserveBytes)
		switch err := unix.Fallocate(fd, 0, int64(at), int64(some)); {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOSYS):
			return nil // a sandbox that gives memory at its first use, and not before
		case err != nil:
			return fmt.Errorf("reserve %d bytes: the kernel allocated only %d: %w: want a host, or a container, with as much free memory", n, at, err)
		default:
			at += some
		}
	}
	return nil
}

// missing returns how many of the n bytes of a memfd the kernel has not given yet, and how many of
// those it takes from the free memory of the host: none for huge pages (MFD_HUGETLB), which are set apart.
func missing(fd int, n uint64) (left, ofHost uint64, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, 0, fmt.Errorf("stat: %w", err)
	}
	left = n - min(n, uint64(st.Blocks)*512)
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err == nil && fs.Type == unix.HUGETLBFS_MAGIC {
		return left, 0, nil
	}
	return left, left, nil
}

// Name returns what the memory was named when it was made.
func (m *Memory) Name() string { return m.name }

// Bytes is the mapping, nil for memory of a device. It is invalid after Close.
func (m *Memory) Bytes() []byte { return m.bytes }

// Len is the length in bytes.
func (m *Memory) Len() uint64 {
	if m.device != nil {
		return m.device.Bytes
	}
	return uint64(len(m.bytes))
}

// File is the memfd or the dma-buf. It is m's own, but for the dma-buf of NewDeviceMemory, which stays the caller's.
func (m *Memory) File() *os.File { return m.file }

// Close unmaps the memory. The caller has deregistered it everywhere.
func (m *Memory) Close() error {
	if m.device != nil {
		if m.ownsFile {
			return m.file.Close()
		}
		return nil
	}
	var err error
	if m.bytes != nil {
		err = m.unmap()
	}
	m.bytes = nil
	return errors.Join(err, m.file.Close())
}
