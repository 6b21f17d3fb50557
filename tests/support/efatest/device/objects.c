// The objects of all cards, in the fabric's file. No lock guards them, because a test may stop or kill a process at any point.
#include "device.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

struct fabric *fabric;
static int fabric_file;

void require(bool holds, const char *what)
{
	if (holds)
		return;
	fprintf(stderr, "efatest: want %s (errno %d)\n", what, errno);
	abort();
}

void raise_to(word *most, int64_t value)
{
	int64_t seen = *most;
	while (seen < value)
		atomic_compare_exchange_weak(most, &seen, value);
}

static struct flock lock_of(int64_t process)
{
	return (struct flock){.l_type = F_WRLCK, .l_start = process, .l_len = 1};
}

static bool is_alive(int64_t process)
{
	struct flock lock = lock_of(process);
	require(fcntl(fabric_file, F_OFD_GETLK, &lock) == 0, "to see the fabric's locks");
	return lock.l_type != F_UNLCK || process == getpid();
}

void join_fabric(void)
{
	const char *folder = getenv("EFATEST_FABRIC");
	require(folder != NULL, "EFATEST_FABRIC");
	char path[PATH_MAX];
	snprintf(path, sizeof path, "%s/state", folder);
	fabric_file = open(path, O_RDWR | O_CLOEXEC);
	require(lseek(fabric_file, 0, SEEK_END) == sizeof *fabric, "a file with the size of struct fabric");
	fabric = mmap(NULL, sizeof *fabric, PROT_READ | PROT_WRITE, MAP_SHARED, fabric_file, 0);
	require(fabric != MAP_FAILED, "to map the fabric");
	madvise(fabric, sizeof *fabric, MADV_RANDOM); // most of the file is never used
	struct flock lock = lock_of(getpid());
	require(fcntl(fabric_file, F_OFD_SETLK, &lock) == 0, "a lock on the fabric");
	prctl(PR_SET_PTRACER, PR_SET_PTRACER_ANY); // with Yama, only ancestors could read this process's memory
}

// Takes an object from its owner, unless another process is faster.
static bool claim(struct object *o, int64_t owner)
{
	return o->owner == owner && atomic_compare_exchange_strong(&o->owner, &owner, getpid());
}

void free_object(struct object *o)
{
	o->domain = 0;
	o->state = RESET;
	o->open_reads = 0;
	o->owner = 0;
}

// Frees the objects of processes that have ended.
void release_orphans(int card)
{
	for (enum kind kind = 0; kind < KINDS; kind++)
		for (struct object *o = next_object(card, kind, NULL); o; o = next_object(card, kind, o)) {
			int64_t owner = o->owner;
			bool claimed = !is_alive(owner) && claim(o, owner);
			if (claimed)
				free_object(o);
		}
}

static struct object *claim_first_free(struct table *t)
{
	for (int i = 0; i < t->limit; i++) {
		raise_to(&t->used, i + 1);
		bool claimed = claim(&t->objects[i], 0);
		if (claimed)
			return &t->objects[i];
	}
	return NULL;
}

// Returns the free object with the lowest number, or NULL at the card's limit.
struct object *make_object(struct device d, enum kind kind)
{
	struct table *t = &fabric->cards[d.card].tables[kind];
	struct object *o = claim_first_free(t);
	if (!o) {
		release_orphans(d.card);
		o = claim_first_free(t);
	}
	if (!o)
		return NULL;
	o->file = d.file;
	t->made++;
	return o;
}

// Returns an object's number, which is also its key. Each card counts from another start, so that the key of a wrong card does not fit.
uint16_t number_of(int card, enum kind kind, const struct object *o)
{
	return (uint16_t)(o - fabric->cards[card].tables[kind].objects + card);
}

struct object *find_object(int card, enum kind kind, int64_t number)
{
	struct table *t = &fabric->cards[card].tables[kind];
	int64_t i = number - card;
	return i >= 0 && i < t->used && t->objects[i].owner ? &t->objects[i] : NULL;
}

// Iterates over the objects in use, from NULL to NULL.
struct object *next_object(int card, enum kind kind, struct object *after)
{
	struct table *t = &fabric->cards[card].tables[kind];
	for (struct object *o = after ? after + 1 : t->objects; o < t->objects + t->used; o++)
		if (o->owner)
			return o;
	return NULL;
}
