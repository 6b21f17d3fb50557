// Copies between a cache in host memory and a slot.
#include <stdio.h>

#include "private.h"
#include "vector.h"

enum {
	// Pages lie in any order, so the CPU cannot foresee them. It is asked for the bytes that come this much later,
	// which covers the latency of memory.
	AHEAD_BYTES = 2 << 10,
	// From this size on, a unit is so long that the CPU reads ahead by itself, and the next one is too far.
	LONG_UNIT_BYTES = 32 << 10,
	// An order of this size does not stay in the CPU's caches, so its targets need not be read before they are written.
	STREAM_ORDER_BYTES = 1 << 20,
	// Shorter rows consist mostly of partial lines, which must be read anyway.
	STREAM_ROW_BYTES = 1 << 10,
};

// Items that lie in lines, and the distances of each in one memory.
struct grid {
	uint8_t *at;
	uint64_t line, item;
};

uint64_t ahead_of(const struct order *order, const struct piece *piece, uint64_t unit) {
	uint64_t bytes = piece->count0 * piece->count1 * piece->bytes, later = unit + 1 + (AHEAD_BYTES - 1) / bytes;
	if (bytes >= LONG_UNIT_BYTES || later >= piece->units)
		return AHEAD_BYTES;
	return ((uint64_t)page_of(order, piece->first_unit + later) - page_of(order, piece->first_unit + unit)) * piece->unit_stride;
}

// Copies whole lines of the target in vectors. `later` are the bytes that will be needed in the place of `from`.
INLINE void copy_row(uint8_t *to, const uint8_t *from, uint64_t length, uintptr_t later, bool streams) {
	uint64_t at = streams ? -(uintptr_t)to % CACHE_LINE_BYTES : 0;
	if (at > 0)
		memcpy(to, from, at);
	for (; at + CACHE_LINE_BYTES <= length; at += CACHE_LINE_BYTES) {
		prefetch(later + at);
#pragma GCC unroll 4
		for (uint64_t part = at; part < at + CACHE_LINE_BYTES; part += VECTOR_BYTES)
			if (streams)
				stream(to + part, load(from + part));
			else
				store(to + part, load(from + part));
	}
	if (at < length) {
		prefetch(later + at);
		memcpy(to + at, from + at, length - at);
	}
}

static void copy_plain(const struct piece *piece, uint8_t *first_row, uint64_t ahead, uint8_t *packed, bool scatter, bool streams) {
	for (uint64_t i = 0; i < piece->count0; i++)
		for (uint64_t j = 0; j < piece->count1; j++) {
			uint8_t *row = first_row + i * piece->stride0 + j * piece->stride1;
			uint8_t *to = scatter ? row : packed, *from = scatter ? packed : row;
			uintptr_t later = scatter && streams ? (uintptr_t)packed + AHEAD_BYTES : (uintptr_t)row + ahead;
			if (streams)
				copy_row(to, from, piece->bytes, later, true);
			else
				copy_row(to, from, piece->bytes, later, false);
			packed += piece->bytes;
		}
}

// Views

static struct grid shifted(struct grid grid, uint64_t lines, uint64_t items) {
	grid.at += lines * grid.line + items * grid.item;
	return grid;
}

static struct grid turned(struct grid grid) { return (struct grid){grid.at, grid.item, grid.line}; }

INLINE void copy_singly(struct grid to, struct grid from, uint64_t lines, uint64_t items, uint64_t size) {
	for (uint64_t line = 0; line < lines; line++)
		for (uint64_t item = 0; item < items; item++)
			memcpy(shifted(to, line, item).at, shifted(from, line, item).at, size);
}

// Copies a square with the side of a vector. Its items are adjacent in the target, and its lines in the source.
INLINE void transpose_square(struct grid to, struct grid from, uint64_t size) {
	const uint64_t side = VECTOR_BYTES / size;
	vector now[VECTOR_BYTES], next[VECTOR_BYTES] = {0};
#pragma GCC unroll 16
	for (uint64_t i = 0; i < side; i++)
		now[i] = load(from.at + i * from.item);
#pragma GCC unroll 4
	for (uint64_t width = 1; width < side; width *= 2) {
#pragma GCC unroll 8
		for (uint64_t i = 0; i < side / 2; i++) {
			next[2 * i] = zip_low(now[i], now[i + side / 2], size);
			next[2 * i + 1] = zip_high(now[i], now[i + side / 2], size);
		}
#pragma GCC unroll 16
		for (uint64_t i = 0; i < side; i++)
			now[i] = next[i];
	}
#pragma GCC unroll 16
	for (uint64_t i = 0; i < side; i++)
		store(to.at + i * to.line, now[i]);
}

// size is a constant wherever this is called, so that the compiler makes a loop for each.
INLINE void copy_small_items(struct grid to, struct grid from, uint64_t lines, uint64_t items, uint64_t size) {
	uint64_t side = VECTOR_BYTES / size, square_lines = 0, square_items = 0;
	if (to.item == size && from.line == size) {
		square_lines = lines - lines % side;
		square_items = items - items % side;
	}
	for (uint64_t line = 0; line < square_lines; line += side)
		for (uint64_t item = 0; item < square_items; item += side)
			transpose_square(shifted(to, line, item), shifted(from, line, item), size);
	copy_singly(shifted(to, 0, square_items), shifted(from, 0, square_items), square_lines, items - square_items, size);
	copy_singly(shifted(to, square_lines, 0), shifted(from, square_lines, 0), lines - square_lines, items, size);
}

static void copy_items(struct grid to, struct grid from, uint64_t lines, uint64_t items, uint64_t size) {
	if (to.item == size && from.item == size)
		copy_singly(to, from, lines, 1, items * size);
	else if (to.line == size && from.item == size && items > 1 && lines > 1)
		copy_items(turned(to), turned(from), items, lines, size);
	else if (size == 1)
		copy_small_items(to, from, lines, items, 1);
	else if (size == 2)
		copy_small_items(to, from, lines, items, 2);
	else if (size == 4)
		copy_small_items(to, from, lines, items, 4);
	else if (size == 8)
		copy_singly(to, from, lines, items, 8);
	else
		copy_singly(to, from, lines, items, size);
}

static uint8_t *address_in_view(const struct region *view, uint64_t offset) {
	const struct axis axes[] = {{view->item, 1}, view->element, view->head, view->row, view->strip};
	uint64_t address = view->address;
	for (size_t number = 0; number < sizeof axes / sizeof *axes; number++) {
		address += offset % axes[number].size * axes[number].stride;
		offset /= axes[number].size;
	}
	return (uint8_t *)(address + offset * view->page_stride);
}

// Copies `length` bytes from `offset` on, and the same bytes of the following rows of the strip, if `rows` is more than 1.
// Those follow each other in `packed` too.
static void copy_rows(const struct region *view, uint64_t offset, uint64_t length, uint64_t rows, uint8_t *packed, bool scatter) {
	for (uint64_t at = 0; at < length;) {
		uint64_t size = least(view->item - (offset + at) % view->item, length - at); // less than an element at a cut
		uint64_t left_in_head = view->element.size - (offset + at) / view->item % view->element.size;
		uint64_t items = size < view->item ? 1 : least((length - at) / size, left_in_head);
		struct grid cache = {address_in_view(view, offset + at), view->row.stride, view->element.stride}, slot = {packed + at, length, size};
		copy_items(scatter ? cache : slot, scatter ? slot : cache, rows, items, size);
		at += items * size;
	}
}

// Copies `count` runs of `length` bytes, each `stride` behind the last. It takes the same bytes of many rows together,
// because those may be adjacent in memory.
static void copy_runs(const struct region *view, uint64_t offset, uint64_t length, uint64_t count, uint64_t stride, uint8_t *packed,
		      bool scatter) {
	const uint64_t row_bytes = view->item * view->element.size * view->head.size;
	if (count > 1 && stride == length) {
		length *= count;
		count = 1;
	}
	if (count == 1 && length % row_bytes == 0) {
		count = length / row_bytes;
		length = stride = row_bytes;
	}
	bool in_rows = stride == row_bytes && offset % row_bytes + length <= row_bytes;
	while (count > 0) {
		uint64_t rows = in_rows ? least(count, view->row.size - offset / row_bytes % view->row.size) : 1;
		copy_rows(view, offset, length, rows, packed, scatter);
		offset += rows * stride;
		packed += rows * length;
		count -= rows;
	}
}

void copy_view(const struct region *view, const struct piece *piece, uint64_t offset, uint8_t *packed, bool scatter) {
	uint64_t length = piece->count1 * piece->bytes;
	if (piece->count1 == 1 || piece->stride1 == piece->bytes) {
		copy_runs(view, offset, length, piece->count0, piece->stride0, packed, scatter);
		return;
	}
	for (uint64_t i = 0; i < piece->count0; i++)
		copy_runs(view, offset + i * piece->stride0, piece->bytes, piece->count1, piece->stride1, packed + i * length, scatter);
}

static void copy_on_host(const struct cache *cache, const struct order *order) {
	bool scatter = order->kind == SCATTER;
	for (uint64_t number = 0; number < piece_count(order); number++) {
		const struct piece piece = piece_at(order, number);
		const struct region *region = &cache->regions[piece.region];
		bool streams = order->bytes >= STREAM_ORDER_BYTES && piece.bytes >= STREAM_ROW_BYTES;
		for (uint64_t unit = 0; unit < piece.units; unit++) {
			uint64_t offset = piece.offset + page_of(order, piece.first_unit + unit) * piece.unit_stride;
			uint8_t *packed = order->slot + piece.at + unit * piece.count0 * piece.count1 * piece.bytes;
			if (region->item)
				copy_view(region, &piece, offset, packed, scatter);
			else
				copy_plain(&piece, (uint8_t *)region->address + offset, ahead_of(order, &piece, unit), packed, scatter, streams);
		}
	}
	end_streams();
}

void kvf_on_host(const struct cache *cache, struct order *batch, char error[ERROR_BYTES]) {
	bool done = true;
	for (struct order *order = batch; order; order = order->next) {
		if (order->kind == SUM)
			done &= sum_on_host(cache, order);
		else
			copy_on_host(cache, order);
	}
	snprintf(error, ERROR_BYTES, "%s", done ? "" : "this process has no memory to sum a view");
}
