package cli

import (
	"crypto/hkdf"
	"crypto/sha256"

	"github.com/spf13/cobra"
)

// tokenKeys is the output of "config token-keys", which python/kvferry/vllm/tokens/keys.py reads.
type tokenKeys struct {
	Keys []tokenKey `json:"keys"` // in the order of the gossip keys
	File string     `json:"file"` // in which those may change, or ""
}

// tokenKey is what vLLM's HTTP process gets in place of a gossip key. It lets nobody join the cluster.
type tokenKey struct {
	Seal   []byte `json:"seal"`
	Cipher []byte `json:"cipher"`
}

func newTokenKeysCommand() *cobra.Command {
	return withSettings(&cobra.Command{
		Use: "token-keys", Short: "Print the keys with which vLLM's servers seal a prompt's tokens", Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := loadSettings(c, nil)
			if err != nil {
				return err
			}
			gossip, file, err := s.GossipKeys()
			if err != nil {
				return err
			}
			printed := tokenKeys{Keys: []tokenKey{}, File: file}
			for _, key := range gossip {
				printed.Keys = append(printed.Keys, tokenKey{derive(key, "kvferry tokens 1 seal"), derive(key, "kvferry tokens 1 cipher")})
			}
			return output("json").print(c.OutOrStdout(), jsonIndented(printed), nil)
		},
	})
}

func derive(key []byte, label string) []byte {
	derived, _ := hkdf.Key(sha256.New, key, nil, label, sha256.Size) // a gossip key is long enough, and the result short enough
	return derived
}
