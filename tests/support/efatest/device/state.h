// The file that all processes of a fabric map. state.go mirrors it.
#pragma once
#include <stdint.h>

enum { CARDS_MOST = 2048, OBJECTS_MOST = 1024 };
enum kind { DOMAIN, REGISTRATION, HANDLE, COMPLETION_QUEUE, QUEUE_PAIR, KINDS };

typedef _Atomic int64_t word;

struct object {
	word owner;                 // a process, or 0 if the object is free; a live process locks the file's byte at its ID
	word open_reads;            // of a queue pair
	word file;                  // the owner's descriptor of the device
	word domain;                // its number; set last, because peers look for it
	word start, length, access; // of a registration
	word peer;                  // of a handle: a card
	word state, qkey;           // of a queue pair
};

struct table {
	word limit;
	word used; // all objects from this index on are free
	word made;
	struct object objects[OBJECTS_MOST];
};

struct card {
	word host, can_read;
	word hold_at; // the value of bytes_from at which reads from this card pause
	word fails_reads, fails_destruction;
	word bytes_into, bytes_from, most_busy;
	struct table tables[KINDS];
};

struct fabric {
	_Atomic uint32_t events; // a futex, which counts doorbells and changes of faults
	word host_count, card_count;
	word cpu_nanoseconds;
	struct card cards[CARDS_MOST]; // from 1
};
