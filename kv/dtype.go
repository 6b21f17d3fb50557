package kv

import (
	"fmt"
	"strings"
)

// dtypes lists each element type with its name in deployment files and its size.
var dtypes = [...]struct {
	dtype DType
	name  string
	bytes uint64
}{
	{BF16, "bf16", 2},
	{F16, "f16", 2},
	{F32, "f32", 4},
	{FP8E4M3, "fp8_e4m3", 1},
	{FP8E4M3FNUZ, "fp8_e4m3fnuz", 1},
	{FP8E5M2, "fp8_e5m2", 1},
	{INT8, "int8", 1},
	{UINT8, "uint8", 1},
}

func (d DType) String() string {
	for _, t := range dtypes {
		if t.dtype == d {
			return t.name
		}
	}
	return fmt.Sprintf("dtype %d", uint8(d))
}

// Bytes returns the size of one element, or 0 if d is not a valid type.
func (d DType) Bytes() uint64 {
	for _, t := range dtypes {
		if t.dtype == d {
			return t.bytes
		}
	}
	return 0
}

// dtypeAliases maps the names used by engines and torch to element types.
var dtypeAliases = map[string]DType{
	"bfloat16": BF16, "float16": F16, "fp16": F16, "half": F16, "float32": F32, "fp32": F32, "float": F32,
	"fp8": FP8E4M3, "float8_e4m3fn": FP8E4M3, "float8_e4m3fnuz": FP8E4M3FNUZ, "float8_e5m2": FP8E5M2,
}

// ParseDType parses the name of an element type, ignoring case. It also accepts the aliases that
// engines use.
func ParseDType(s string) (DType, error) {
	name := strings.TrimPrefix(strings.ToLower(s), "torch.")
	if t, ok := dtypeAliases[name]; ok {
		return t, nil
	}
	for _, t := range dtypes {
		if t.name == name {
			return t.dtype, nil
		}
	}
	return 0, fmt.Errorf("dtype is %q, want one of %s", s, dtypeNames())
}

func dtypeNames() string {
	s := ""
	for i, t := range dtypes {
		if i > 0 {
			s += " "
		}
		s += t.name
	}
	return s
}

func (k Kind) String() string {
	switch k {
	case Paged:
		return "paged"
	case Slot:
		return "slot"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// ParseKind parses the name of a Kind.
func ParseKind(s string) (Kind, error) {
	for _, k := range []Kind{Paged, Slot} {
		if strings.EqualFold(s, k.String()) {
			return k, nil
		}
	}
	return 0, fmt.Errorf("kind is %q, want paged or slot", s)
}
