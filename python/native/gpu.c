// Carries out a round on a GPU: a transfer for its table, one kernel, and a transfer by the copy engine for each slot.
// The kernels touch only the GPU's memory, because one that touches unpinned memory ends the server.
//
// A table consists of 64-bit integers, so that every launch has the same arguments. It begins with a header: the number of orders,
// and for copies whether they scatter. For sums the second is the number of all pieces, whose results follow the header.
// Each order has a header too: the number of its pieces, and the integers until the next header. Its columns, pieces and units follow.
#include <inttypes.h>
#include <stdio.h>

#include "private.h"

// CUDA and HIP have the same values.
enum {
	RELAXED = 2,    // cudaStreamCaptureModeRelaxed: this thread's calls do not ruin a graph that the model is capturing
	BY_ADDRESS = 4, // cudaMemcpyDefault: the addresses show the direction
};

enum { HEADER_BYTES = 16 };

struct totals {
	uint64_t orders, pieces, bytes, lines;
	uint64_t result_bytes, table_bytes;
};

// The calls of a round, up to the first that fails.
struct calls {
	const struct gpu *gpu;
	const char *failed;
	int error;
};

static uint64_t entry_bytes(const struct order *order) {
	return HEADER_BYTES + order->columns.length + order->pieces.length + order->units.length + order->units.length % 8;
}

static struct totals totals_of(const struct order *round) {
	struct totals totals = {.table_bytes = HEADER_BYTES};
	for (const struct order *order = round; order; order = order->next) {
		totals.orders++;
		totals.pieces += piece_count(order);
		totals.bytes += order->bytes;
		totals.lines += order->lines;
		totals.table_bytes += entry_bytes(order);
	}
	totals.result_bytes = round->kind == SUM ? totals.pieces * RESULT_BYTES : 0;
	totals.table_bytes += totals.result_bytes;
	return totals;
}

static uint8_t *put(uint8_t *to, struct span bytes) {
	if (bytes.length > 0)
		memcpy(to, bytes.at, bytes.length);
	return to + bytes.length;
}

static uint8_t *put_header(uint8_t *to, uint64_t first, uint64_t second) {
	const uint64_t header[] = {first, second};
	return put(to, (struct span){(const uint8_t *)header, sizeof header});
}

static void write_table(uint8_t *to, const struct order *round, const struct totals *totals) {
	to = put_header(to, totals->orders, round->kind == SUM ? totals->pieces : round->kind == SCATTER);
	memset(to, 0, totals->result_bytes); // so that none is left from an earlier launch
	to += totals->result_bytes;
	for (const struct order *order = round; order; order = order->next) {
		uint8_t *body = put_header(to, piece_count(order), entry_bytes(order) / 8);
		put(put(put(body, order->columns), order->pieces), order->units);
		to += entry_bytes(order);
	}
}

static void read_results(const uint8_t *from, struct order *round) {
	for (struct order *order = round; order; order = order->next) {
		memcpy(order->results, from, piece_count(order) * RESULT_BYTES);
		from += piece_count(order) * RESULT_BYTES;
	}
}

static void note(struct calls *calls, const char *name, int error) {
	if (error && !calls->error)
		*calls = (struct calls){calls->gpu, name, error};
}

static void transfer(struct calls *calls, void *target, const void *source, size_t length) {
	if (!calls->error)
		note(calls, "MemcpyAsync", calls->gpu->memcpy_async(target, source, length, BY_ADDRESS, calls->gpu->stream));
}

// Launches a kernel with no more blocks than it has work for.
static void launch(struct calls *calls, const struct kernel *kernel, uint64_t work) {
	const struct graph *graph = kernel->graphs + kernel->count - 1;
	while (graph->least > work)
		graph--;
	if (!calls->error)
		note(calls, "GraphLaunch", calls->gpu->graph_launch(graph->handle, calls->gpu->stream));
}

static void transfer_slots(struct calls *calls, const struct order *round, uint64_t slot_bytes) {
	uint8_t *buffer = calls->gpu->buffer;
	for (const struct order *order = round; order; order = order->next) {
		if (order->kind == SCATTER)
			transfer(calls, buffer, order->slot, order->bytes);
		else
			transfer(calls, order->slot, buffer, order->bytes);
		buffer += slot_bytes;
	}
}

static void queue_work(struct calls *calls, const struct order *round, const struct totals *totals, uint64_t slot_bytes) {
	const struct gpu *gpu = calls->gpu;
	transfer(calls, gpu->far, gpu->near, totals->table_bytes);
	switch (round->kind) {
	case GATHER:
		launch(calls, &gpu->copy, totals->bytes);
		transfer_slots(calls, round, slot_bytes);
		break;
	case SCATTER:
		transfer_slots(calls, round, slot_bytes);
		launch(calls, &gpu->copy, totals->bytes);
		break;
	case SUM:
		launch(calls, &gpu->sum, totals->lines);
		transfer(calls, gpu->near + HEADER_BYTES, gpu->far + HEADER_BYTES, totals->result_bytes);
		break;
	}
}

// Waits also after a failure: the GPU may still carry out what came before it. The event lets the thread sleep, where a stream spins.
static void wait_for_work(struct calls *calls) {
	const struct gpu *gpu = calls->gpu;
	note(calls, "EventRecord", gpu->event_record(gpu->event, gpu->stream));
	note(calls, "EventSynchronize", gpu->event_synchronize(gpu->event));
	if (calls->error)
		gpu->stream_synchronize(gpu->stream); // the event may stand for an earlier round
}

void kvf_on_gpu(const struct cache *cache, struct order *round, char error[ERROR_BYTES]) {
	const struct gpu *gpu = cache->gpu;
	const struct totals totals = totals_of(round);
	if (totals.table_bytes > gpu->table_bytes) {
		snprintf(error, ERROR_BYTES, "table of a round: got %" PRIu64 " bytes, want at most %" PRIu64, totals.table_bytes,
			 gpu->table_bytes);
		return;
	}
	write_table(gpu->near, round, &totals);
	struct calls calls = {.gpu = gpu};
	note(&calls, "SetDevice", gpu->set_device(gpu->device)); // first, or a call creates a context on GPU 0
	if (!calls.error) {
		note(&calls, "ThreadExchangeStreamCaptureMode", gpu->exchange_capture_mode(&(int){RELAXED}));
		queue_work(&calls, round, &totals, cache->slot_bytes);
		wait_for_work(&calls);
	}
	if (calls.error) {
		snprintf(error, ERROR_BYTES, "the GPU's %s has failed: %s (%d)", calls.failed, gpu->error_string(calls.error), calls.error);
		return;
	}
	if (round->kind == SUM)
		read_results(gpu->near + HEADER_BYTES, round);
	*error = 0;
}
