package sim

import (
	"math/rand/v2"
	"slices"
)

// The simulator keeps its sets in slices, because iteration must be deterministic.

// find returns the first element that matches, or nil.
func find[T any](all []*T, match func(*T) bool) *T {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return nil
}

// filter returns the matching elements in a new slice.
func filter[T any](all []T, match func(T) bool) (out []T) {
	for _, x := range all {
		if match(x) {
			out = append(out, x)
		}
	}
	return out
}

func each[T any](all []T, do func(T)) {
	for _, x := range all {
		do(x)
	}
}

func every[T any](all []T, match func(T) bool) bool {
	return !slices.ContainsFunc(all, func(x T) bool { return !match(x) })
}

func remove[T comparable](all *[]T, x T) {
	*all = slices.DeleteFunc(*all, func(y T) bool { return y == x })
}

func pick[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

// upTo returns the numbers 0 to n-1.
func upTo(n uint32) []uint32 {
	all := make([]uint32, n)
	for i := range all {
		all[i] = uint32(i)
	}
	return all
}
