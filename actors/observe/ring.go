package observe

// ring keeps the most recent values, up to a fixed number.
type ring[T any] struct {
	size   int
	values []T
	added  uint64
}

func (r *ring[T]) add(v T) {
	if len(r.values) < r.size {
		r.values = append(r.values, v)
	} else {
		r.values[r.added%uint64(r.size)] = v
	}
	r.added++
}

// newestFirst yields the values in reverse order of their addition.
func (r *ring[T]) newestFirst(yield func(T) bool) {
	for i := range uint64(len(r.values)) {
		if !yield(r.values[(r.added-1-i)%uint64(r.size)]) {
			return
		}
	}
}
