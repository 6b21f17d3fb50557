package servers

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

// pasted undoes what web pages and Windows do to a command. A shell's $(cat FILE) leaves the last \r without its \n.
var pasted = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ", "\ufeff", "", "\u200b", "")

var listOfWords = regexp.MustCompile(`^\[\s*["\]]`)

// brokenJSONMost is how far into a word an error of JSON may lie for the word to count as other text. It keeps the time linear.
const brokenJSONMost = 1 << 10

// split returns these words for the operators that end a command: pipe for |, and end for the others. No argument of
// a program can be equal to them.
const end, pipe = "\x00", "\x00|"

func isEnd(word string) bool { return word == end || word == pipe }

// split returns the words of a command as a shell finds them, but expands nothing. It also takes JSON values
// that have lost their quotes, and words in a JSON list, as in a manifest.
func split(text string) (words []string, err error) {
	for text = pasted.Replace(text); ; {
		var word string
		switch text = strings.TrimLeftFunc(text, unicode.IsSpace); {
		case text == "":
			return words, nil
		case text[0] == '#':
			_, text, _ = strings.Cut(text, "\n")
		case text[0] == '\\' && (len(text) == 1 || unicode.IsSpace(rune(text[1]))): // the line goes on
			text = text[1:]
		case strings.HasPrefix(text, "&>"),
			text[0] == '|' && len(words) > 0 && (words[len(words)-1] == "-" || holdsWords(words[len(words)-1])): // a block of YAML
			text = text[1:]
		case text[0] == '|':
			words, text = append(words, pipe), text[1:]
		case text[0] == ';' || text[0] == '&':
			words, text = append(words, end), text[1:]
		case listOfWords.MatchString(text):
			var list []string
			decoder := json.NewDecoder(strings.NewReader(text))
			if err := decoder.Decode(&list); err == nil {
				words, text = append(words, list...), text[decoder.InputOffset():]
				continue
			} else if !isOtherText(err) { // such as the shell's test [ "$A" = 1 ]
				return nil, fmt.Errorf("got %.40q, want a JSON list of strings: %w", text, err)
			}
			fallthrough
		default:
			if word, text, err = firstWord(text); err != nil {
				return nil, err
			}
			if strings.HasPrefix(word, "–") || strings.HasPrefix(word, "—") {
				return nil, fmt.Errorf("%s begins with a typographic dash, want --", word)
			}
			words = append(words, word)
		}
	}
}

// isOtherText reports whether an error of a JSON decoder shows that the text was not meant as JSON.
func isOtherText(err error) bool {
	syntax, ok := errors.AsType[*json.SyntaxError](err)
	return ok && syntax.Offset <= brokenJSONMost
}

// substitution returns the length of the $(...) or `...` with which text begins. One that is not closed takes all the text.
func substitution(text string) int {
	depth := 0
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case text[0] == '`' && c == '`':
			return i + 1
		case text[0] == '$' && c == '(':
			depth++
		case text[0] == '$' && c == ')':
			depth--
			if depth == 0 {
				return i + 1
			}
		}
	}
	return len(text)
}

// firstWord returns the word with which text begins, and the text after it.
func firstWord(text string) (word, rest string, err error) {
	var quote byte
	var b []byte
	for ; text != ""; text = text[1:] {
		switch c := text[0]; {
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && len(text) > 1 && (quote == 0 || quote == '"' && strings.ContainsRune("\"\\$`\n", rune(text[1]))):
			if text = text[1:]; text[0] != '\n' {
				b = append(b, text[0])
			}
		case quote != '\'' && (c == '`' || strings.HasPrefix(text, "$(")):
			n := substitution(text)
			if n == len(text) && !strings.ContainsAny(text[n-1:], ")`") || text == "`" {
				return "", "", fmt.Errorf("got %.40q, which is not closed", text)
			}
			b, text = append(b, text[:n]...), text[n-1:]
		case quote != 0:
			b = append(b, c)
		case c == '\'' || c == '"':
			quote = c
		case strings.IndexByte(" \t\n;|", c) >= 0, c == '&' && !bytes.HasSuffix(b, []byte(">")):
			return string(b), text, nil
		case c == '{' && (len(b) == 0 || b[len(b)-1] == '='):
			var value json.RawMessage
			err := json.NewDecoder(strings.NewReader(text)).Decode(&value)
			if err == nil {
				return string(b) + string(value), text[len(value):], nil
			}
			if !isOtherText(err) {
				return "", "", fmt.Errorf("got %.40q, want a JSON object: %w", text, err)
			}
			fallthrough
		default:
			b = append(b, c)
		}
	}
	if quote != 0 {
		return "", "", errors.New("a quote is not closed: want another " + string(quote))
	}
	return string(b), "", nil
}
