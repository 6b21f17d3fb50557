package servers

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// ofTraits matches the flags that the plug-ins' traits read; see python/kvferry/plugin/traits.py.
var ofTraits = regexp.MustCompile(`^(overrides\.|hf-config-path$|model-impl$|lora-target-modules$|inkling2-loop-|(media-io|mm-processor)-kwargs\..*(fps|frames))`)

// uncheckedTraits returns a line if the commands differ in such flags. Only the servers know which values they use in the end.
func uncheckedTraits(p, d *server) []string {
	if p.values["$"+unlikeModels.name] == "1" || d.values["$"+unlikeModels.name] == "1" {
		return nil
	}
	unlike := map[string]bool{}
	for _, s := range []*server{p, d} {
		hasScales := strings.Contains(s.format, "fp8")
		for key := range s.values {
			decidesOnScales := key == "quantization" || strings.HasSuffix(key, "attention-backend") && ignoresScales(s.values[key])
			isRead := ofTraits.MatchString(key) || hasScales && decidesOnScales
			if isRead && p.values[key] != d.values[key] {
				unlike[key] = true
			}
		}
	}
	if len(unlike) == 0 {
		return nil
	}
	return []string{"whether these make another model, which the servers compare when they meet: " + strings.Join(slices.Sorted(maps.Keys(unlike)), ", ")}
}

// ignoresScales reports whether an attention backend of SGLang stores rows in fp8 without their scales.
func ignoresScales(backend string) bool {
	return slices.Contains([]string{"torch_native", "flex_attention", "wave"}, backend)
}
