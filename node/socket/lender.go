package socket

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"kvferry/node/socket/api"
)

// This file passes a descriptor between two nodes of one user, over an abstract socket. Every process of the network namespace can
// list such sockets. So a lender's address has only a hash of its secret.

func addressOf(secret []byte) string { return fmt.Sprintf("@kvferry-outbox-%x", sha256.Sum256(secret)) }

// lender gives a descriptor to the processes of its user that send the secret, until it is closed.
type lender struct {
	*net.UnixListener
	secret []byte
}

// lend lends a duplicate of the only file.
func lend(files []*os.File) (*lender, error) {
	if len(files) != 1 {
		return nil, fmt.Errorf("got %d descriptors and no handle, want one of them", len(files))
	}
	file, err := duplicate(files[0])
	if err != nil {
		return nil, err
	}
	l := &lender{secret: make([]byte, lenderBytes)}
	_, _ = rand.Read(l.secret) // never fails
	l.UnixListener, err = net.ListenUnix("unix", &net.UnixAddr{Name: addressOf(l.secret), Net: "unix"})
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	go l.serve(file)
	return l, nil
}

// serve answers each connection on its own goroutine, so that a silent one delays neither the others nor the closing of the file.
func (l *lender) serve(file *os.File) {
	defer file.Close()
	var answers sync.WaitGroup
	defer answers.Wait()
	lending, end := context.WithCancel(context.Background())
	defer end()
	for {
		conn, err := l.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		answers.Go(func() { l.answer(lending, conn, file) })
	}
}

func (l *lender) answer(lending context.Context, conn *net.UnixConn, file *os.File) {
	defer conn.Close()
	forget := context.AfterFunc(lending, func() { _ = conn.Close() })
	defer forget()
	if checkOwnUser(conn) != nil {
		return
	}
	secret := readSecret(conn)
	if subtle.ConstantTimeCompare(secret, l.secret) != 1 {
		return
	}
	_ = WriteFrame(conn, &api.Outbox{}, file) // a new socket has space, and the borrower reports a failure
}

// readSecret returns what a borrower sends in time.
func readSecret(conn *net.UnixConn) []byte {
	_ = conn.SetReadDeadline(time.Now().Add(borrowWait)) // it fails only if the read does
	secret := make([]byte, lenderBytes)
	n, _ := io.ReadFull(conn, secret)
	return secret[:n]
}

// borrow gets the descriptor of a lender. Its errors never have the secret.
func borrow(secret []byte) (*os.File, error) {
	if len(secret) != lenderBytes {
		return nil, fmt.Errorf("socket of the outbox: got %d bytes, want %d", len(secret), lenderBytes)
	}
	dialed, err := net.DialTimeout("unix", addressOf(secret), borrowWait)
	if err != nil {
		return nil, err
	}
	conn := dialed.(*net.UnixConn)
	defer conn.Close()
	err = errors.Join(checkOwnUser(conn), conn.SetDeadline(time.Now().Add(borrowWait)))
	if err == nil {
		_, err = conn.Write(secret)
	}
	if err != nil {
		return nil, err
	}
	files, err := NewFrameReader(conn, 0).Read(&api.Outbox{}, 1)
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, errors.New("got no descriptor, want one")
	}
	return files[0], nil
}

func checkOwnUser(conn *net.UnixConn) error {
	peer, err := peerOf(conn)
	if err == nil && int(peer.Uid) != os.Geteuid() {
		err = fmt.Errorf("got a process of user %d, want %d", peer.Uid, os.Geteuid())
	}
	return err
}
