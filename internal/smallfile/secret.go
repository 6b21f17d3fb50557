package smallfile

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
)

var errSecret = errors.New("got what looks like a secret and names no file, want the path of a file that holds it; the value is not shown")

var (
	// separator matches spaces, and the quotes, commas and escaped line ends that pasting adds.
	separator = regexp.MustCompile(`\\[nr]|[\s,"']`)
	// isBase64 matches at least 16 characters. A text that has lost its padding needs 32.
	isBase64 = regexp.MustCompile(`^([A-Za-z0-9+/]{32,}=*|([A-Za-z0-9+/]{4}){3,}[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]{2})$`).MatchString
	// isHex matches what "openssl rand -hex 16" prints, which is a valid gossip key too.
	isHex = regexp.MustCompile(`^[0-9a-fA-F]{32,}$`).MatchString
	// isFileName matches a name with an extension, or one that is too short and plain for a token.
	isFileName = regexp.MustCompile(`^([\w.-]*\.[a-z]{1,6}|[a-z._-]{0,15})$`).MatchString
	// isPlain matches a path that consists of words. Random text mixes its cases, or has other signs.
	isPlain = regexp.MustCompile(`^[~$]?((([A-Z]?[a-z]*|[A-Z]*)[0-9]*|[a-z0-9]{1,12})([/._-]|$))*$`).MatchString
)

// CheckPath returns an error if path names no file and looks like the content of a key's file: PEM, base64 or hex.
// The error does not quote path.
func CheckPath(path string) error {
	isKey := strings.Contains(path, "-----BEGIN") || strings.Contains(path, "PRIVATE KEY-----") ||
		slices.ContainsFunc(separator.Split(path, -1), isEncoded)
	if isKey && !isOnDisk(path) {
		return errSecret
	}
	return nil
}

// CheckTokenPath is like CheckPath for a token's file. A token can be any word, so the path must consist of
// words, and without a slash it must look like a file's name.
func CheckTokenPath(path string) error {
	isPath := isPlain(path) && (strings.Contains(path, "/") || isFileName(path))
	if !isPath && !isOnDisk(path) {
		return errSecret
	}
	return CheckPath(path)
}

// isEncoded reports whether a word looks like random bytes. Many paths are valid base64 too.
func isEncoded(word string) bool {
	return isHex(word) || isBase64(word) && word != strings.ToLower(word) && !isPlain(word)
}

// isOnDisk reports whether the first name in a path exists. For a path without a slash, that is the file itself.
func isOnDisk(path string) bool {
	names := strings.TrimLeft(path, "/")
	first, _, _ := strings.Cut(names, "/")
	_, err := os.Lstat(strings.TrimSuffix(path, names) + first)
	return err == nil
}
