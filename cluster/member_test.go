package cluster

import "testing"

// The addresses are only parsed; none is dialed.
func TestAnAdvertisedAddressIsAHostAndAPort(t *testing.T) {
	for address, valid := range map[string]bool{
		"192.0.2.1:1": true, "[2001:db8::1]:1": true, "[fe80::1%eth0]:1": true, "a_b-c.example.:1": true,
		"[unix:name]:1": false, "a@b:1": false, "a?b:1": false, "a#b:1": false, "a%2fb:1": false, "[::1%a/b]:1": false,
		"224.0.0.1:1": false, "[ff02::1]:1": false, "[::ffff:0.0.0.0]:1": false, "[::%lo]:1": false, ":1": false, "a:0": false,
	} {
		if err := checkAddress("address", address); (err == nil) != valid {
			t.Errorf("%s: got %v, want valid: %v", address, err, valid)
		}
	}
}
