// A libibverbs.so.1 for two processes, each with the cards a0 to a2 and b0 to b2. A process sends its writes on
// descriptor 3 and waits there for each answer. A thread carries out those that come on descriptor 4.
// It has only host memory, and frees nothing.
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>
#include "abi.h"

enum { OUT = 3, IN = 4, MOST = 1 << 14, TRIES = 2000 };
enum { SUCCESS = 0, LOCAL_PROTECTION = 4, FLUSHED = 5, REMOTE_ACCESS = 10, NO_ANSWER = 12, NOT_READY = 13 };

struct kv_device { char name[4]; };
struct kv_pd { struct kv_context *context; };
struct mr { struct kv_mr head; int access; };
struct cq { struct kv_cq head; struct kv_wc *ring; unsigned first, end; int armed; };
struct qp { struct kv_qp head; uint32_t peer; int receives; };
struct packet { uint64_t address; uint32_t from, to, key, bytes, has_imm, imm; };

static struct kv_device devices[] = {{"a0"}, {"a1"}, {"a2"}, {"b0"}, {"b1"}, {"b2"}};
static pthread_mutex_t wire = PTHREAD_MUTEX_INITIALIZER;  // held from a packet to its answer
static pthread_mutex_t state = PTHREAD_MUTEX_INITIALIZER; // guards the tables and all queues
static struct mr *mrs[MOST];
static struct qp *qps[MOST];
static uint32_t keys, numbers;

static void unlock(pthread_mutex_t **m) { pthread_mutex_unlock(*m); }
#define HOLD(m) __attribute__((cleanup(unlock))) pthread_mutex_t *held = (pthread_mutex_lock(&m), &m)

static int put(int fd, const void *b, size_t n) { return !n || send(fd, b, n, MSG_NOSIGNAL) == (ssize_t)n; }

static int get(int fd, void *b, size_t n)
{
	for (ssize_t got; n > 0; n -= got, b = (char *)b + got)
		if ((got = TEMP_FAILURE_RETRY(read(fd, b, n))) <= 0)
			return 0;
	return 1;
}

static void complete_locked(struct kv_cq *head, struct kv_wc w)
{
	struct cq *c = (struct cq *)head;
	c->ring[c->end++ % head->cqe] = w;
	if (c->armed)
		eventfd_write(head->channel->fd, 1);
	c->armed = 0;
}

static void break_locked(struct qp *q)
{
	for (q->head.state = KV_QPS_ERR; q->receives > 0; q->receives--)
		complete_locked(q->head.send_cq, (struct kv_wc){.wr_id = 1ull << 63, .status = FLUSHED});
}

// covers_locked reports whether a key of the queue pair's card allows an access.
static int covers_locked(struct qp *q, uint32_t key, uint64_t address, uint64_t bytes, int access)
{
	struct mr *m = key < MOST ? mrs[key] : 0;
	return m && m->head.pd == q->head.pd && (m->access & access) == access &&
	       address >= (uint64_t)m->head.addr && address + bytes <= (uint64_t)m->head.addr + m->head.length;
}

static int place(struct packet *p, char *payload)
{
	HOLD(state);
	struct qp *q = p->to < MOST ? qps[p->to] : 0;
	if (!q || q->head.state == KV_QPS_ERR)
		return NO_ANSWER;
	if (q->peer != p->from || (p->has_imm && !q->receives))
		return NOT_READY;
	if (!covers_locked(q, p->key, p->address, p->bytes, KV_ACCESS_REMOTE_WRITE))
		return break_locked(q), REMOTE_ACCESS;
	memcpy((void *)p->address, payload, p->bytes);
	if (p->has_imm) {
		q->receives--;
		complete_locked(q->head.send_cq, (struct kv_wc){.wr_id = 1ull << 63, .opcode = KV_WC_RECV_RDMA_WITH_IMM, .wc_flags = KV_WC_WITH_IMM, .imm_data = p->imm});
	}
	return SUCCESS;
}

static void *serve(void *unused)
{
	char *payload = 0;
	for (struct packet p; get(IN, &p, sizeof p) && get(IN, payload = realloc(payload, p.bytes + 1), p.bytes);)
		put(IN, &(int){place(&p, payload)}, sizeof(int));
	return 0;
}

__attribute__((constructor)) static void start(void) { pthread_create(&(pthread_t){0}, 0, serve, 0); }

// gather copies the pieces of a request, and returns its status so far.
static int gather(struct qp *q, struct kv_send_wr *w, struct packet *p, char **payload)
{
	HOLD(state);
	if (q->head.state != KV_QPS_RTS)
		return FLUSHED;
	*p = (struct packet){w->wr.rdma.remote_addr, q->head.qp_num, q->peer, w->wr.rdma.rkey, 0, w->opcode == KV_WR_RDMA_WRITE_WITH_IMM, w->imm_data};
	for (struct kv_sge *s = w->sg_list; s < w->sg_list + w->num_sge; p->bytes += s++->length) {
		if (!covers_locked(q, s->lkey, s->addr, s->length, 0))
			return LOCAL_PROTECTION;
		*payload = realloc(*payload, p->bytes + s->length + 1);
		memcpy(*payload + p->bytes, (void *)s->addr, s->length);
	}
	return SUCCESS;
}

// transmit does not retry a queue pair that has ended. Unlike a card, it blocks its caller, and a fence would wait for that.
static int transmit(struct qp *q, struct kv_send_wr *w)
{
	struct packet p;
	char *payload = 0;
	int status = gather(q, w, &p, &payload);
	for (int left = status ? 0 : TRIES; left > 0; left--, usleep(500)) {
		HOLD(wire);
		if (!put(OUT, &p, sizeof p) || !put(OUT, payload, p.bytes) || !get(OUT, &status, sizeof status))
			status = NO_ANSWER;
		if (status != NOT_READY)
			break;
	}
	free(payload);
	return status;
}

static int post_send(struct kv_qp *head, struct kv_send_wr *w, struct kv_send_wr **bad)
{
	for (; w; w = w->next) {
		int status = transmit((struct qp *)head, w);
		HOLD(state);
		if (status || w->send_flags & KV_SEND_SIGNALED)
			complete_locked(head->send_cq, (struct kv_wc){.wr_id = w->wr_id, .status = status});
		if (status)
			break_locked((struct qp *)head);
	}
	return 0;
}

static int post_recv(struct kv_qp *head, struct kv_recv_wr *w, struct kv_recv_wr **bad)
{
	HOLD(state);
	for (; w; w = w->next)
		((struct qp *)head)->receives++;
	if (head->state == KV_QPS_ERR)
		break_locked((struct qp *)head);
	return 0;
}

static int poll_cq(struct kv_cq *head, int most, struct kv_wc *to)
{
	HOLD(state);
	struct cq *c = (struct cq *)head;
	int n = 0;
	while (n < most && c->first != c->end)
		to[n++] = c->ring[c->first++ % head->cqe];
	return n;
}

static int arm(struct kv_cq *head, int solicited)
{
	HOLD(state);
	((struct cq *)head)->armed = 1;
	return 0;
}

#define NEW(type, ...) memcpy(malloc(sizeof(type)), &(type){__VA_ARGS__}, sizeof(type))

struct kv_device **ibv_get_device_list(int *n)
{
	static struct kv_device *list[] = {devices, devices + 1, devices + 2, devices + 3, devices + 4, devices + 5, 0};
	*n = 6;
	return list;
}
void ibv_free_device_list(struct kv_device **list) {}
const char *ibv_get_device_name(struct kv_device *d) { return d->name; }
struct kv_context *ibv_open_device(struct kv_device *d)
{
	return NEW(struct kv_context, .device = d, .poll_cq = poll_cq, .req_notify_cq = arm, .post_send = post_send, .post_recv = post_recv, .async_fd = eventfd(0, 0));
}
int ibv_close_device(struct kv_context *c) { return close(c->async_fd); }
int ibv_query_device(struct kv_context *c, struct kv_device_attr *a)
{
	*a = (struct kv_device_attr){.max_mr_size = -1, .max_qp = MOST, .max_qp_wr = 4096, .max_sge = 16, .max_cqe = 1 << 20, .max_mr = MOST, .max_pkeys = 1};
	return 0;
}
int ibv_query_port(struct kv_context *c, uint8_t port, struct kv_port_attr *a)
{
	a->state = 4, a->max_mtu = a->active_mtu = 5, a->gid_tbl_len = 8, a->pkey_tbl_len = 1, a->max_msg_sz = 1u << 30;
	return 0;
}
struct kv_pd *ibv_alloc_pd(struct kv_context *c) { return NEW(struct kv_pd, c); }
int ibv_dealloc_pd(struct kv_pd *p) { return 0; }
struct kv_mr *ibv_reg_mr(struct kv_pd *p, void *start, size_t n, int access)
{
	HOLD(state);
	if (++keys >= MOST)
		return errno = ENOMEM, NULL;
	return &(mrs[keys] = NEW(struct mr, {.pd = p, .addr = start, .length = n, .lkey = keys, .rkey = keys}, access))->head;
}
int ibv_dereg_mr(struct kv_mr *m)
{
	HOLD(state);
	mrs[m->lkey] = 0;
	return 0;
}
struct kv_comp_channel *ibv_create_comp_channel(struct kv_context *c) { return NEW(struct kv_comp_channel, c, eventfd(0, 0)); }
int ibv_destroy_comp_channel(struct kv_comp_channel *c) { return close(c->fd); }
struct kv_cq *ibv_create_cq(struct kv_context *c, int n, void *own, struct kv_comp_channel *ch, int vector)
{
	return NEW(struct cq, {.context = c, .channel = ch, .cqe = n}, calloc(n, sizeof(struct kv_wc)));
}
int ibv_destroy_cq(struct kv_cq *c) { return 0; }
struct kv_qp *ibv_create_qp(struct kv_pd *p, struct kv_qp_init_attr *a)
{
	HOLD(state);
	if (++numbers >= MOST)
		return errno = ENOMEM, NULL;
	return &(qps[numbers] = NEW(struct qp, {.context = p->context, .pd = p, .send_cq = a->send_cq, .qp_num = numbers}))->head;
}
int ibv_modify_qp(struct kv_qp *head, struct kv_qp_attr *a, int mask)
{
	HOLD(state);
	head->state = a->qp_state;
	if (a->qp_state == KV_QPS_RTR)
		((struct qp *)head)->peer = a->dest_qp_num;
	if (a->qp_state == KV_QPS_ERR)
		break_locked((struct qp *)head);
	return 0;
}
int ibv_destroy_qp(struct kv_qp *q)
{
	HOLD(state);
	qps[q->qp_num] = 0;
	return 0;
}
int ibv_get_cq_event(struct kv_comp_channel *c, struct kv_cq **q, void **own) { return eventfd_read(c->fd, &(eventfd_t){0}); }
void ibv_ack_cq_events(struct kv_cq *q, unsigned int n) {}
int ibv_get_async_event(struct kv_context *c, struct kv_async_event *e) { return errno = EAGAIN, -1; }
void ibv_ack_async_event(struct kv_async_event *e) {}
