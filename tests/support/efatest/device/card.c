// The cards' firmware. One thread takes the requests of this process from libefa's rings, moves their bytes and writes their completions.
#include "device.h"

#include <errno.h>
#include <limits.h>
#include <linux/futex.h>
#include <pthread.h>
#include <rdma/ib_user_ioctl_verbs.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { PIECE_BYTES = 64 << 10 }; // small enough that a frame has several pieces

// The formats that libefa shares with a card.
enum status { OK, BAD_STATE = 2, BAD_OPERATION, BAD_HANDLE, BAD_LOCAL_KEY, BAD_LENGTH, BAD_REMOTE_KEY, BAD_QUEUE_PAIR = 9, UNRESPONSIVE = 13, UNKNOWN_PEER };
enum { OPERATION_MASK = 15, OPERATION_READ = 1 };
enum { FLAG_PHASE = 1, FLAG_SEND_QUEUE = 1 << 1, FLAG_READ = OPERATION_READ << 4 };

struct buffer {
	uint32_t length, key;
	int64_t address;
};

struct request {
	uint16_t id;
	uint8_t operation, : 8;
	uint16_t peer_pair, buffers;
	uint32_t : 32;
	uint16_t handle, : 16;
	uint32_t qkey, : 32, : 32, : 32;
	struct buffer remote, local;
};
_Static_assert(sizeof(struct request) == REQUEST_BYTES, "a request fills one entry of the ring");

struct completion {
	uint16_t id;
	uint8_t status;
	_Atomic uint8_t flags; // written last
	uint16_t pair;
};

struct read {
	struct request request;
	int64_t left; // bytes
};

struct queue {
	const struct object *object; // NULL if the queue is free
	uint32_t depth, entry_bytes;
	_Atomic uint32_t count; // of the requests taken, or of the completions written

	// Only for a send queue.
	int card;
	struct object *pair;
	struct queue *completions;
	struct read *reads; // the first pair->open_reads are open
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static _Atomic int waiting; // for the lock
static struct queue queues[QUEUES_MOST];
static word last_queue;
static char *areas;
static _Atomic uint32_t *doorbells; // by queue

void lock_cards(void)
{
	waiting++;
	pthread_mutex_lock(&lock);
	waiting--;
}

void unlock_cards(void) { pthread_mutex_unlock(&lock); }

static size_t index_of(const struct queue *q) { return (size_t)(q - queues); }
static char *ring_of(const struct queue *q) { return areas + index_of(q) * AREA_BYTES; }
static void *next_entry(struct queue *q) { return ring_of(q) + q->count++ % q->depth * q->entry_bytes; }
static bool has_requests(const struct queue *q) { return q->pair && (uint16_t)doorbells[index_of(q)] != (uint16_t)q->count; }

static struct queue *queue_of(const struct object *o)
{
	int i = 1;
	while (i < QUEUES_MOST && queues[i].object != o)
		i++;
	require(i < QUEUES_MOST, "fewer queues in one process");
	raise_to(&last_queue, i);
	return &queues[i];
}

// Returns the new queue's area.
size_t add_completion_queue(const struct object *o, uint32_t depth, uint32_t entry_bytes)
{
	struct queue *q = queue_of(NULL);
	*q = (struct queue){.object = o, .depth = depth, .entry_bytes = entry_bytes};
	return index_of(q);
}

// Returns the new queue's area, which is also the index of its doorbell.
size_t add_send_queue(int card, struct object *pair, uint32_t depth, const struct object *completions)
{
	struct queue *q = queue_of(NULL);
	*q = (struct queue){.object = pair, .depth = depth, .entry_bytes = REQUEST_BYTES, .card = card, .pair = pair, .completions = queue_of(completions)};
	q->reads = calloc(depth, sizeof *q->reads);
	return index_of(q);
}

bool has_send_queue(const struct object *completions)
{
	for (int i = 1; i <= last_queue; i++)
		if (queues[i].pair && queues[i].completions->object == completions)
			return true;
	return false;
}

// Cancels the queue's reads, without completions.
void remove_queue(const struct object *o)
{
	struct queue *q = queue_of(o);
	require(madvise(ring_of(q), AREA_BYTES, MADV_REMOVE) == 0, "to clear a ring");
	doorbells[index_of(q)] = 0;
	free(q->reads);
	*q = (struct queue){0};
}

static void count_busy_cards(struct card *card)
{
	bool counted[CARDS_MOST] = {false};
	int busy = 0;
	for (int i = 1; i <= last_queue; i++) {
		const struct queue *q = &queues[i];
		if (q->pair && q->pair->open_reads && !counted[q->card] && fabric->cards[q->card].host == card->host) {
			counted[q->card] = true;
			busy++;
		}
	}
	raise_to(&card->most_busy, busy);
}

static void take_requests(struct queue *q)
{
	while (has_requests(q)) {
		require(q->pair->open_reads < q->depth, "no more open reads than the send queue holds");
		require(q->pair->open_reads < q->completions->depth, "no more open reads than the completion queue holds");
		const struct request *r = next_entry(q);
		q->reads[q->pair->open_reads++] = (struct read){.request = *r, .left = r->local.length};
		if (q->pair->open_reads == 1)
			count_busy_cards(&fabric->cards[q->card]);
	}
}

static void complete(struct queue *q, struct read *r, enum status status)
{
	bool even_lap = q->completions->count / q->completions->depth % 2 == 0;
	struct completion *c = next_entry(q->completions);
	c->id = r->request.id;
	c->status = (uint8_t)status;
	c->pair = number_of(q->card, QUEUE_PAIR, q->pair);
	*r = q->reads[--q->pair->open_reads];
	c->flags = FLAG_READ | FLAG_SEND_QUEUE | (even_lap ? FLAG_PHASE : 0);
}

static bool may_access(int card, const struct object *pair, struct buffer b, int access)
{
	const struct object *m = find_object(card, REGISTRATION, b.key);
	return m && m->domain == pair->domain && (m->access & access) && b.address >= m->start && b.address <= m->start + m->length - b.length;
}

static bool has_handle(int card, const struct object *pair, int peer)
{
	for (struct object *h = next_object(card, HANDLE, NULL); h; h = next_object(card, HANDLE, h))
		if (h->domain == pair->domain && h->peer == peer)
			return true;
	return false;
}

static enum status check_reader(const struct queue *q, const struct request *r, const struct object *handle)
{
	if (q->pair->state != READY_TO_SEND)
		return BAD_STATE;
	if ((r->operation & OPERATION_MASK) != OPERATION_READ || r->buffers != 1 || !fabric->cards[q->card].can_read)
		return BAD_OPERATION;
	if (!handle || handle->domain != q->pair->domain)
		return BAD_HANDLE;
	if (r->local.length != r->remote.length || r->local.length > READ_BYTES_MOST)
		return BAD_LENGTH;
	return may_access(q->card, q->pair, r->local, IB_UVERBS_ACCESS_LOCAL_WRITE) ? OK : BAD_LOCAL_KEY;
}

static enum status check_source(int source, const struct object *pair, const struct request *r, int reader)
{
	if (fabric->cards[source].fails_reads)
		return UNRESPONSIVE;
	if (!pair || pair->state < READY_TO_RECEIVE || pair->qkey != r->qkey)
		return BAD_QUEUE_PAIR;
	if (!has_handle(source, pair, reader))
		return UNKNOWN_PEER;
	return may_access(source, pair, r->remote, IB_UVERBS_ACCESS_REMOTE_READ) ? OK : BAD_REMOTE_KEY;
}

static int64_t least(int64_t a, int64_t b) { return a < b ? a : b; }

// Copies the last bytes that a read lacks.
static enum status move_piece(int reader, int source, struct read *r, int64_t bytes)
{
	const struct object *pair = find_object(source, QUEUE_PAIR, r->request.peer_pair);
	enum status status = check_source(source, pair, &r->request, reader);
	if (status != OK)
		return status;
	r->left -= bytes;
	struct iovec to = {(void *)(r->request.local.address + r->left), (size_t)bytes};
	struct iovec from = {(void *)(r->request.remote.address + r->left), (size_t)bytes};
	ssize_t moved = process_vm_readv((pid_t)pair->owner, &to, 1, &from, 1, 0);
	if (moved != bytes)
		return moved < 0 && errno == ESRCH ? BAD_QUEUE_PAIR : BAD_REMOTE_KEY;
	fabric->cards[reader].bytes_into += bytes;
	fabric->cards[source].bytes_from += bytes;
	return OK;
}

// Moves one piece of a read, or fails it. Returns false if the read is held. Every piece is checked anew, like a packet.
static bool advance(struct queue *q, struct read *r)
{
	const struct object *handle = find_object(q->card, HANDLE, r->request.handle);
	enum status status = check_reader(q, &r->request, handle);
	if (status == OK) {
		const struct card *source = &fabric->cards[handle->peer];
		int64_t allowed = source->fails_reads ? PIECE_BYTES : least(PIECE_BYTES, source->hold_at - source->bytes_from);
		if (allowed <= 0)
			return false;
		status = move_piece(q->card, (int)handle->peer, r, least(r->left, allowed));
	}
	if (status != OK || r->left == 0)
		complete(q, r, status);
	return true;
}

// Advances a random read that is not held, and reports whether there was one.
static bool serve(struct queue *q)
{
	static unsigned short seed[3];
	take_requests(q);
	int64_t first = nrand48(seed);
	bool advanced = false;
	for (int i = 0; !advanced && i < q->pair->open_reads; i++)
		advanced = advance(q, &q->reads[(first + i) % q->pair->open_reads]);
	return advanced;
}

static void count_cpu_time(void)
{
	static int64_t counted;
	struct timespec t;
	clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
	int64_t used = t.tv_sec * 1000000000 + t.tv_nsec;
	fabric->cpu_nanoseconds += used - counted;
	counted = used;
}

// Waits or wakes with this process's bit, so that a doorbell seldom wakes another process.
static void futex(int operation, uint32_t value) { syscall(SYS_futex, &fabric->events, operation, value, NULL, NULL, 1u << getpid() % 32); }

static _Noreturn void *work(void *unused)
{
	(void)unused;
	for (;;) {
		uint32_t events = fabric->events;
		bool advanced = false;
		while (waiting) // commands go first, so that they can cancel a read halfway
			sched_yield();
		lock_cards();
		for (int i = 1; i <= last_queue; i++)
			if (queues[i].pair)
				advanced |= serve(&queues[i]);
		unlock_cards();
		if (!advanced) {
			count_cpu_time();
			futex(FUTEX_WAIT_BITSET, events);
		}
	}
}

// Wakes the thread if a queue has new requests. It takes no lock: the caller's own queue is stable, and a needless wake is harmless.
void notice_doorbells(void)
{
	for (int i = 1; i <= last_queue; i++)
		if (has_requests(&queues[i])) {
			fabric->events++;
			futex(FUTEX_WAKE_BITSET, INT_MAX);
			return;
		}
}

// Starts the thread, and returns the file with the areas.
int start_cards(void)
{
	const size_t bytes = (size_t)QUEUES_MOST * AREA_BYTES;
	int file = memfd_create("efatest", MFD_CLOEXEC);
	require(ftruncate(file, (off_t)bytes) == 0, "a file for the queues");
	void *mapped = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
	require(mapped != MAP_FAILED, "to map the queues");
	madvise(mapped, bytes, MADV_DONTDUMP);
	areas = mapped;
	doorbells = mapped;

	sigset_t all, before; // signals are for the program's own threads
	sigfillset(&all);
	pthread_sigmask(SIG_SETMASK, &all, &before);
	pthread_t thread;
	require(pthread_create(&thread, NULL, work, NULL) == 0, "a thread");
	pthread_sigmask(SIG_SETMASK, &before, NULL);
	return file;
}
