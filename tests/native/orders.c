// The fuzz target: no order that the checks accept may leave its memory. Each memory is an allocation of its own.
#include <stdlib.h>

#include "private.h"

enum { PAGES = 3, PAGE_BYTES = 2 * 8 * 2 * 16, LENGTH = PAGES * PAGE_BYTES, SLOT_BYTES = 1024 };

static const struct limits LIMITS = {.pieces = 4, .copy_units = 8, .sum_units = 8, .sum_bytes = 1 << 14};

static void carry_out(struct order *order) {
	struct region regions[] = {
		{.length = LENGTH},
		{0, 1, 2, {8, 16}, {2, 128}, {8, 2}, {2, 256}, PAGE_BYTES, LENGTH}, // transposed
		{0, 1, 4, {4, 4}, {2, 128}, {8, 16}, {2, 256}, PAGE_BYTES, LENGTH}, // heads before rows
	};
	const struct slots ring = {calloc(2, SLOT_BYTES), 2 * SLOT_BYTES};
	const struct cache cache = {.regions = regions, .region_count = 3, .slot_bytes = SLOT_BYTES};
	char error[ERROR_BYTES];
	for (size_t number = 0; number < cache.region_count; number++)
		regions[number].address = (uintptr_t)calloc(1, LENGTH);
	if (check_order(order, &cache, order->outbox ? NULL : &ring, &LIMITS, error)) {
		order->results = calloc(piece_count(order), RESULT_BYTES);
		kvf_on_host(&cache, order, error);
	}
	uint8_t *answer = malloc(write_done(NULL, order, error));
	write_done(answer, order, error);
	free(answer);
	free(order->results);
	free(ring.at);
	for (size_t number = 0; number < cache.region_count; number++)
		free((void *)regions[number].address);
}

// Takes 2 bytes for each number of a piece, so that most lie near their bounds. The highest values stand for those near 2^64.
static void carry_out_piece(const uint8_t *data) {
	static const uint8_t columns[LINE_BYTES];
	uint64_t piece[sizeof(struct piece) / 8];
	const uint32_t units[] = {data[1] % 4, data[2] % 4, data[3] % 4, 0};
	for (size_t field = 0; field < sizeof piece / sizeof *piece; field++) {
		uint64_t low = data[4 + 2 * field], high = data[5 + 2 * field];
		piece[field] = high == 255 ? UINT64_MAX - low : high >= 192 ? low << (high - 192) : high >= 184 ? (high - 184) << 8 | low : low % 4;
	}
	const struct span pieces = {(const uint8_t *)piece, sizeof piece}, listed = {(const uint8_t *)units, sizeof units};
	carry_out(&(struct order){.kind = data[0] % 3, .bytes = SLOT_BYTES, .columns = {columns, LINE_BYTES}, .pieces = pieces, .units = listed});
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
	struct order order;
	if (read_order((struct span){data, size}, &order))
		carry_out(&order);
	if (size >= 4 + sizeof(struct piece) / 4)
		carry_out_piece(data);
	return 0;
}
