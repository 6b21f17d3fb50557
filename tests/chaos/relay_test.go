package chaos

import (
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"kvferry/internal/agent"

	"golang.org/x/sys/unix"
)

// relayEnv makes this test binary a relay: DEVICE,DEVICE,DELAY. It carries whole frames
// between two devices, so that UDP, TCP and ARP alike are late; kernels often lack netem,
// which would do the same.
const relayEnv = "KVFERRY_CHAOS_RELAY"

// relayQueue bounds the frames on their way, as a long line does.
const relayQueue = 4096

// frameMax is a frame before its segmentation, with the header that tells of it.
const frameMax = 1 << 17

type frame struct {
	due   time.Time
	bytes []byte
}

func relay(setting string) error {
	parts := strings.Split(setting, ",")
	if len(parts) != 3 {
		return fmt.Errorf("relay: got %q, want DEVICE,DEVICE,DELAY", setting)
	}
	delay, err := time.ParseDuration(parts[2])
	if err != nil {
		return err
	}
	var ends [2]int
	for i := range ends {
		if ends[i], err = openDevice(parts[i]); err != nil {
			return fmt.Errorf("relay: %s: %w", parts[i], err)
		}
	}
	fmt.Println(agent.Ready)
	failed := make(chan error)
	for i := range ends {
		queue := make(chan frame, relayQueue)
		go func() { failed <- take(ends[i], delay, queue) }()
		go func() { failed <- pass(ends[1-i], queue) }()
	}
	return <-failed
}

// openDevice reads and writes the frames of a device. Each has a header of the kernel's
// before it, for what was left to the card: checksums, and the cutting of large frames.
func openDevice(name string) (int, error) {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return 0, err
	}
	const all = unix.ETH_P_ALL<<8&0xff00 | unix.ETH_P_ALL>>8 // in the order of networks
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all)
	if err != nil {
		return 0, err
	}
	for _, o := range []struct{ level, option, value int }{
		{unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1},
		{unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32 << 20},
	} {
		if err := unix.SetsockoptInt(fd, o.level, o.option, o.value); err != nil {
			return 0, err
		}
	}
	return fd, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: device.Index})
}

// take reads frames; those that come when too many are on their way are lost.
func take(from int, delay time.Duration, queue chan<- frame) error {
	buffer := make([]byte, frameMax)
	for {
		n, sender, err := unix.Recvfrom(from, buffer, 0)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		if at, ok := sender.(*unix.SockaddrLinklayer); !ok || at.Pkttype == unix.PACKET_OUTGOING {
			continue // our own
		}
		select {
		case queue <- frame{time.Now().Add(delay), append([]byte(nil), buffer[:n]...)}:
		default:
		}
	}
}

func pass(to int, queue <-chan frame) error {
	for f := range queue {
		time.Sleep(time.Until(f.due))
		// A frame that the device does not take is lost, as on any line.
		if _, err := unix.Write(to, f.bytes); err == unix.EBADF || err == unix.ENETDOWN {
			return err
		}
	}
	return nil
}

// beRelay ends the process, if it is one.
func beRelay() {
	if setting := os.Getenv(relayEnv); setting != "" {
		fmt.Fprintln(os.Stderr, relay(setting))
		os.Exit(1)
	}
}
