// The few messages of engine.proto that the library knows, in protobuf's encoding.
#include "private.h"

enum type { VARINT = 0, FIXED64 = 1, BYTES = 2, FIXED32 = 5 };

// The numbers of fields.
enum { TO_ENGINE_ORDER = 11, TO_ENGINE_SUM = 14, TO_ENGINE_LAST = 18, TO_NODE_DONE = 8, TO_NODE_ALIVE = 12 };
enum { ORDER_ID = 1, ORDER_ROOM, ORDER_SCATTER, ORDER_OFFSET, ORDER_BYTES, ORDER_PIECES, ORDER_UNITS, ORDER_OUTBOX };
enum { SUM_ID = 1, SUM_ROOM, SUM_COLUMNS, SUM_PIECES, SUM_UNITS };
enum { DONE_ORDERS = 1, DONE_ERROR, DONE_SUMS };
enum { SUMMED_ORDER = 1, SUMMED_RESULTS, SUMMED_ERROR };

// The longest varints that protobuf reads.
enum { VALUE_BYTES = 10, TAG_BYTES = 5, SIZE_BYTES = 5 };

#define TAG(number, type) ((number) << 3 | (type))

static const uint8_t alive[] = {2, 0, 0, 0, TAG(TO_NODE_ALIVE, BYTES), 0};
const struct span ALIVE = {alive, sizeof alive};

struct field {
	uint64_t tag, value;
	struct span bytes;
};

static bool read_bytes(struct span *from, uint64_t length, struct span *bytes) {
	if (length > from->length)
		return false;
	*bytes = (struct span){from->at, length};
	from->at += length;
	from->length -= length;
	return true;
}

static bool read_varint(struct span *from, unsigned most, uint64_t *value) {
	*value = 0;
	for (unsigned count = 0; count < most && from->length > 0; count++) {
		uint8_t byte = *from->at;
		from->at++;
		from->length--;
		*value |= (uint64_t)(byte & 0x7f) << 7 * count;
		if (byte < 0x80)
			return true;
	}
	return false;
}

// Reports whether a field is well formed. Groups are not: no node can write one.
static bool read_field(struct span *from, struct field *field) {
	*field = (struct field){0};
	if (!read_varint(from, TAG_BYTES, &field->tag) || field->tag > UINT32_MAX || field->tag >> 3 == 0)
		return false;
	switch (field->tag & 7) {
	case VARINT:
		return read_varint(from, VALUE_BYTES, &field->value);
	case BYTES:
		return read_varint(from, SIZE_BYTES, &field->value) && read_bytes(from, field->value, &field->bytes);
	case FIXED64:
		return read_bytes(from, 8, &field->bytes);
	case FIXED32:
		return read_bytes(from, 4, &field->bytes);
	default:
		return false;
	}
}

static void set_in_copy(struct order *order, const struct field *field) {
	switch (field->tag) {
	case TAG(ORDER_ID, VARINT): order->id = field->value; break;
	case TAG(ORDER_ROOM, VARINT): order->room = field->value; break;
	case TAG(ORDER_SCATTER, VARINT): order->kind = field->value ? SCATTER : GATHER; break;
	case TAG(ORDER_OFFSET, VARINT): order->offset = field->value; break;
	case TAG(ORDER_BYTES, VARINT): order->bytes = field->value; break;
	case TAG(ORDER_PIECES, BYTES): order->pieces = field->bytes; break;
	case TAG(ORDER_UNITS, BYTES): order->units = field->bytes; break;
	case TAG(ORDER_OUTBOX, VARINT): order->outbox = field->value; break;
	default: break;
	}
}

static void set_in_sum(struct order *order, const struct field *field) {
	switch (field->tag) {
	case TAG(SUM_ID, VARINT): order->id = field->value; break;
	case TAG(SUM_ROOM, VARINT): order->room = field->value; break;
	case TAG(SUM_COLUMNS, BYTES): order->columns = field->bytes; break;
	case TAG(SUM_PIECES, BYTES): order->pieces = field->bytes; break;
	case TAG(SUM_UNITS, BYTES): order->units = field->bytes; break;
	default: break;
	}
}

bool read_order(struct span message, struct order *order) {
	struct field field, body = {0};
	while (message.length > 0) {
		if (!read_field(&message, &field))
			return false;
		if ((field.tag & 7) != BYTES || field.tag >> 3 > TO_ENGINE_LAST)
			continue; // protobuf skips it too
		if (body.tag != 0)
			return false;
		body = field;
	}
	bool is_sum = body.tag == TAG(TO_ENGINE_SUM, BYTES);
	if (!is_sum && body.tag != TAG(TO_ENGINE_ORDER, BYTES))
		return false;
	*order = (struct order){.kind = is_sum ? SUM : GATHER};
	while (body.bytes.length > 0) {
		if (!read_field(&body.bytes, &field))
			return false;
		(is_sum ? set_in_sum : set_in_copy)(order, &field);
	}
	return true;
}

// Appends to `at`, or only counts if that is nullptr.
struct writer {
	uint8_t *at;
	size_t length;
};

static void write_raw(struct writer *w, const void *bytes, size_t length) {
	if (w->at)
		memcpy(w->at + w->length, bytes, length);
	w->length += length;
}

static void write_varint(struct writer *w, uint64_t value) {
	for (; value >= 0x80; value >>= 7)
		write_raw(w, &(uint8_t){(uint8_t)(value | 0x80)}, 1);
	write_raw(w, &(uint8_t){(uint8_t)value}, 1);
}

// Writes a number, or the beginning of a field that has `value` bytes.
static void write_field(struct writer *w, uint64_t tag, uint64_t value) {
	write_varint(w, tag);
	write_varint(w, value);
}

static void write_bytes(struct writer *w, uint64_t number, const void *bytes, size_t length) {
	write_field(w, TAG(number, BYTES), length);
	write_raw(w, bytes, length);
}

typedef void write_body(struct writer *w, const struct order *order, const char *error);

static void write_nested(struct writer *w, uint64_t number, write_body *write, const struct order *order, const char *error) {
	struct writer counter = {0};
	write(&counter, order, error);
	write_field(w, TAG(number, BYTES), counter.length);
	write(w, order, error);
}

static void write_summed(struct writer *w, const struct order *order, const char *error) {
	write_field(w, TAG(SUMMED_ORDER, VARINT), order->id);
	if (*error)
		write_bytes(w, SUMMED_ERROR, error, strlen(error));
	else
		write_bytes(w, SUMMED_RESULTS, order->results, piece_count(order) * RESULT_BYTES);
}

static void write_batch(struct writer *w, const struct order *batch, const char *error) {
	if (batch->kind != SUM && *error)
		write_bytes(w, DONE_ERROR, error, strlen(error));
	for (const struct order *order = batch; order; order = order->next) {
		if (order->kind == SUM)
			write_nested(w, DONE_SUMS, write_summed, order, error);
		else
			write_field(w, TAG(DONE_ORDERS, VARINT), order->id);
	}
}

size_t write_done(uint8_t *to, const struct order *batch, const char *error) {
	struct writer w = {to, LENGTH_BYTES};
	write_nested(&w, TO_NODE_DONE, write_batch, batch, error);
	uint32_t length = (uint32_t)(w.length - LENGTH_BYTES);
	if (to)
		memcpy(to, &length, LENGTH_BYTES);
	return w.length;
}
