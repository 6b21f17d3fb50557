// preload.c catches the calls of libibverbs, driver.c answers its commands, and card.c serves libefa's queues.
// objects.c keeps what other processes must see.
#pragma once
#define _GNU_SOURCE
#include <stdbool.h>
#include <stddef.h>

#include "state.h"

enum {
	// What a card reports.
	QUEUE_PAIRS_MOST = 256,
	REQUESTS_MOST = 512,
	COMPLETIONS_MOST = 8192,
	READ_BYTES_MOST = 1 << 30,

	// libefa maps its queues from the device's file. Area 0 has the doorbells, and area i has the ring of queue i.
	QUEUES_MOST = 1 << 14, // of a process
	AREA_BYTES = 1 << 20,
	REQUEST_BYTES = 64,
};

enum { RESET, INITIALIZED, READY_TO_RECEIVE, READY_TO_SEND }; // a queue pair's states

// An open device.
struct device {
	int file, card;
};

// objects.c
extern struct fabric *fabric;
void require(bool holds, const char *what);
void raise_to(word *most, int64_t value);
void join_fabric(void);
void release_orphans(int card);
struct object *make_object(struct device d, enum kind kind);
void free_object(struct object *o);
struct object *find_object(int card, enum kind kind, int64_t number);
struct object *next_object(int card, enum kind kind, struct object *after);
uint16_t number_of(int card, enum kind kind, const struct object *o);

// card.c. The functions for queues need the lock.
int start_cards(void);
void lock_cards(void);
void unlock_cards(void);
void notice_doorbells(void);
size_t add_completion_queue(const struct object *o, uint32_t depth, uint32_t entry_bytes);
size_t add_send_queue(int card, struct object *pair, uint32_t depth, const struct object *completions);
bool has_send_queue(const struct object *completions);
void remove_queue(const struct object *o);

// driver.c. Both need the lock.
int run_command(struct device d, const void *bytes);
void close_device(struct device d);
