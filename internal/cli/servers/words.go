package servers

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

// pasted undoes what web pages and Windows do to a command.
var pasted = strings.NewReplacer("\r\n", "\n", "\u00a0", " ", "\ufeff", "", "\u200b", "")

// split returns the words of a command as a shell finds them, but expands nothing. It also takes JSON values
// that have lost their quotes, and a whole command as a JSON list, as in a manifest.
func split(text string) (words []string, err error) {
	text = pasted.Replace(text)
	if json.Unmarshal([]byte(text), &words) == nil {
		return words, nil
	}
	for words = nil; ; {
		var word string
		switch text = strings.TrimLeftFunc(text, unicode.IsSpace); {
		case text == "":
			return words, nil
		case text[0] == '#':
			_, text, _ = strings.Cut(text, "\n")
		case text[0] == '\\' && (len(text) == 1 || unicode.IsSpace(rune(text[1]))): // the line goes on
			text = text[1:]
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
		case quote != 0:
			b = append(b, c)
		case c == '\'' || c == '"':
			quote = c
		case c == ' ' || c == '\t' || c == '\n':
			return string(b), text, nil
		case c == '{' && (len(b) == 0 || b[len(b)-1] == '='):
			var value json.RawMessage
			if json.NewDecoder(strings.NewReader(text)).Decode(&value) == nil {
				return string(b) + string(value), text[len(value):], nil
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
