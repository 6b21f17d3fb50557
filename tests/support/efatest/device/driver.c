// The kernel's driver. Each command returns 0 or an errno. An answer has a common part, and then EFA's.
#include "device.h"

#include <errno.h>
#include <rdma/efa-abi.h>
#include <rdma/ib_user_ioctl_verbs.h>
#include <rdma/ib_user_verbs.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

// The caller's buffer. Its structures may be longer or shorter than those of this machine's headers.
struct answer {
	char *at;
	size_t left;
};

static struct answer empty_answer(uint64_t address, size_t bytes)
{
	return (struct answer){.at = memset((void *)address, 0, bytes), .left = bytes};
}

static void append(struct answer *a, const void *part, size_t bytes)
{
	size_t fitting = bytes < a->left ? bytes : a->left;
	a->at = mempcpy(a->at, part, fitting);
	a->left -= fitting;
}

#define APPEND(answer, type, ...) append(answer, &(struct type){__VA_ARGS__}, sizeof(struct type))

static bool owns(struct device d, const struct object *o) { return o && o->owner == getpid() && o->file == d.file; }

static struct object *find_own(struct device d, enum kind kind, uint32_t number)
{
	struct object *o = find_object(d.card, kind, number);
	return owns(d, o) ? o : NULL;
}

static int get_context(struct answer *a)
{
	APPEND(a, ib_uverbs_get_context_resp, .async_fd = (uint32_t)eventfd(0, EFD_CLOEXEC), .num_comp_vectors = 1);
	APPEND(a, efa_ibv_alloc_ucontext_resp, .cmds_supp_udata_mask = EFA_USER_CMDS_SUPP_UDATA_QUERY_DEVICE | EFA_USER_CMDS_SUPP_UDATA_CREATE_AH,
	       .sub_cqs_per_cq = 2, .inline_buf_size = 32, .max_llq_size = REQUESTS_MOST * REQUEST_BYTES, .max_tx_batch = 16, .min_sq_wr = 32);
	return 0;
}

static const struct ib_uverbs_query_device_resp attributes = {
	.vendor_id = 0x1d0f, .phys_port_cnt = 1, .max_mr_size = 1ul << 36, .max_mr = OBJECTS_MOST, .max_ah = OBJECTS_MOST,
	.max_qp = QUEUE_PAIRS_MOST, .max_qp_wr = REQUESTS_MOST, .max_sge = 2, .max_sge_rd = 1, .max_cq = 2 * QUEUE_PAIRS_MOST, .max_cqe = COMPLETIONS_MOST,
};

static int query_device(struct answer *a)
{
	append(a, &attributes, sizeof attributes);
	return 0;
}

static int query_device_extended(struct device d, const struct ib_uverbs_ex_cmd_hdr *c, uint32_t common_bytes)
{
	struct answer common = empty_answer(c->response, common_bytes);
	APPEND(&common, ib_uverbs_ex_query_device_resp, .base = attributes, .response_length = common_bytes);
	struct answer own = empty_answer(c->response + common_bytes, 8u * c->provider_out_words);
	APPEND(&own, efa_ibv_ex_query_device_resp, .max_sq_wr = REQUESTS_MOST, .max_rq_wr = REQUESTS_MOST, .max_sq_sge = 2, .max_rq_sge = 1,
	       .max_rdma_size = READ_BYTES_MOST, .device_caps = fabric->cards[d.card].can_read ? EFA_QUERY_DEVICE_CAPS_RDMA_READ : 0);
	return 0;
}

static int query_port(struct answer *a)
{
	enum { ACTIVE = 4, MTU_4096 = 5 };
	APPEND(a, ib_uverbs_query_port_resp, .state = ACTIVE, .max_mtu = MTU_4096, .active_mtu = MTU_4096, .gid_tbl_len = 1, .pkey_tbl_len = 1);
	return 0;
}

static int create_domain(struct device d, struct answer *a)
{
	const struct object *o = make_object(d, DOMAIN);
	if (!o)
		return ENOMEM;
	APPEND(a, ib_uverbs_alloc_pd_resp, .pd_handle = number_of(d.card, DOMAIN, o));
	return 0;
}

// Refuses remote writes, although newer cards have them: the provider must never ask for them.
static int register_memory(struct device d, const struct ib_uverbs_reg_mr *c, struct answer *a)
{
	uint32_t supported = IB_UVERBS_ACCESS_LOCAL_WRITE | IB_UVERBS_ACCESS_OPTIONAL_RANGE;
	if (fabric->cards[d.card].can_read)
		supported |= IB_UVERBS_ACCESS_REMOTE_READ;
	if (c->access_flags & ~supported)
		return EOPNOTSUPP;
	if (!find_own(d, DOMAIN, c->pd_handle) || c->length == 0 || c->hca_va != c->start)
		return EINVAL;
	struct object *o = make_object(d, REGISTRATION);
	if (!o)
		return ENOMEM;
	o->start = (int64_t)c->start;
	o->length = (int64_t)c->length;
	o->access = c->access_flags;
	o->domain = c->pd_handle;
	uint16_t number = number_of(d.card, REGISTRATION, o);
	APPEND(a, ib_uverbs_reg_mr_resp, .mr_handle = number, .lkey = number, .rkey = number);
	return 0;
}

static int create_handle(struct device d, const struct ib_uverbs_create_ah *c, struct answer *a)
{
	static const uint8_t prefix[14] = {0xfe, 0x80};
	const uint8_t *gid = c->attr.grh.dgid;
	int peer = gid[14] << 8 | gid[15];
	bool is_card = memcmp(gid, prefix, sizeof prefix) == 0 && peer > 0 && peer <= fabric->card_count;
	if (!find_own(d, DOMAIN, c->pd_handle) || c->attr.port_num != 1 || !c->attr.is_global || !is_card)
		return EINVAL;
	struct object *o = make_object(d, HANDLE);
	if (!o)
		return ENOMEM;
	o->peer = peer;
	o->domain = c->pd_handle;
	uint16_t number = number_of(d.card, HANDLE, o);
	APPEND(a, ib_uverbs_create_ah_resp, .ah_handle = number);
	APPEND(a, efa_ibv_create_ah_resp, .efa_address_handle = number);
	return 0;
}

static int create_completion_queue(struct device d, const struct ib_uverbs_create_cq *c, struct answer *a)
{
	const struct efa_ibv_create_cq *own = (const void *)c->driver_data;
	if (c->cqe < 1 || c->cqe > COMPLETIONS_MOST)
		return EINVAL;
	const struct object *o = make_object(d, COMPLETION_QUEUE);
	if (!o)
		return ENOMEM;
	size_t area = add_completion_queue(o, c->cqe, own->cq_entry_size);
	uint16_t number = number_of(d.card, COMPLETION_QUEUE, o);
	APPEND(a, ib_uverbs_create_cq_resp, .cq_handle = number, .cqe = c->cqe);
	APPEND(a, efa_ibv_create_cq_resp, .q_mmap_key = area * AREA_BYTES, .q_mmap_size = AREA_BYTES, .cq_idx = number);
	return 0;
}

static int create_queue_pair(struct device d, const struct ib_uverbs_create_qp *c, struct answer *a)
{
	const struct efa_ibv_create_qp *own = (const void *)c->driver_data;
	if (c->qp_type != IB_UVERBS_QPT_DRIVER || own->driver_qp_type != EFA_QP_DRIVER_TYPE_SRD)
		return EOPNOTSUPP;
	const struct object *completions = find_own(d, COMPLETION_QUEUE, c->send_cq_handle);
	if (!find_own(d, DOMAIN, c->pd_handle) || !completions || c->max_send_wr > REQUESTS_MOST)
		return EINVAL;
	struct object *o = make_object(d, QUEUE_PAIR);
	if (!o)
		return ENOMEM;
	o->domain = c->pd_handle;
	size_t area = add_send_queue(d.card, o, own->sq_ring_size / REQUEST_BYTES, completions);
	size_t doorbell = area * sizeof(uint32_t);
	uint32_t in_page = (uint32_t)(doorbell % (size_t)getpagesize());
	size_t receives = area * AREA_BYTES + AREA_BYTES / 2; // mapped, but never served
	uint16_t number = number_of(d.card, QUEUE_PAIR, o);
	APPEND(a, ib_uverbs_create_qp_resp, .qp_handle = number, .qpn = number,
	       .max_send_wr = c->max_send_wr, .max_recv_wr = c->max_recv_wr, .max_send_sge = c->max_send_sge, .max_recv_sge = c->max_recv_sge);
	APPEND(a, efa_ibv_create_qp_resp, .llq_desc_mmap_key = area * AREA_BYTES, .sq_db_mmap_key = doorbell - in_page, .sq_db_offset = in_page,
	       .rq_mmap_key = receives, .rq_db_mmap_key = receives, .rq_mmap_size = own->rq_ring_size, .recv_sub_cq_idx = 1);
	return 0;
}

// Allows only the next state, with exactly the attributes that the driver requires for it.
static int modify_queue_pair(struct device d, const struct ib_uverbs_modify_qp *c)
{
	enum { STATE = 1, PKEY_INDEX = 1 << 4, PORT = 1 << 5, QKEY = 1 << 6, SQ_PSN = 1 << 16 };
	static const uint32_t required[] = {[INITIALIZED] = STATE | PKEY_INDEX | PORT | QKEY, [READY_TO_RECEIVE] = STATE, [READY_TO_SEND] = STATE | SQ_PSN};
	struct object *o = find_own(d, QUEUE_PAIR, c->qp_handle);
	if (!o || c->qp_state != o->state + 1 || c->qp_state > READY_TO_SEND || c->attr_mask != required[c->qp_state])
		return EINVAL;
	if (c->qp_state == INITIALIZED) {
		if (c->port_num != 1 || c->pkey_index != 0)
			return EINVAL;
		o->qkey = c->qkey;
	}
	o->state = c->qp_state;
	return 0;
}

static bool has_members(struct device d, uint32_t domain)
{
	for (enum kind kind = 0; kind < KINDS; kind++)
		for (struct object *o = next_object(d.card, kind, NULL); o; o = next_object(d.card, kind, o))
			if (o->domain == domain && owns(d, o))
				return true;
	return false;
}

static void release(enum kind kind, struct object *o)
{
	if (kind == COMPLETION_QUEUE || kind == QUEUE_PAIR)
		remove_queue(o);
	free_object(o);
}

static int destroy(struct device d, enum kind kind, uint32_t number)
{
	struct object *o = find_own(d, kind, number);
	if (!o)
		return EINVAL;
	if ((kind == DOMAIN && has_members(d, number)) || (kind == COMPLETION_QUEUE && has_send_queue(o)))
		return EBUSY;
	if (kind == QUEUE_PAIR && fabric->cards[d.card].fails_destruction)
		return ETIME; // as when the card does not answer its driver
	release(kind, o);
	return 0;
}

void close_device(struct device d)
{
	for (enum kind kind = KINDS; kind-- > 0;)
		for (struct object *o = next_object(d.card, kind, NULL); o; o = next_object(d.card, kind, o))
			if (owns(d, o))
				release(kind, o);
}

int run_command(struct device d, const void *bytes)
{
	const struct ib_uverbs_cmd_hdr *head = bytes;
	const void *c = head + 1;
	struct answer a = {0};
	if (head->out_words) // such a command begins with the address of its answer
		a = empty_answer(*(const uint64_t *)c, 4u * head->out_words);
	switch (head->command) {
	case IB_USER_VERBS_CMD_GET_CONTEXT: return get_context(&a);
	case IB_USER_VERBS_CMD_QUERY_DEVICE: return query_device(&a);
	case IB_USER_VERBS_CMD_FLAG_EXTENDED | IB_USER_VERBS_EX_CMD_QUERY_DEVICE: return query_device_extended(d, c, 8u * head->out_words);
	case IB_USER_VERBS_CMD_QUERY_PORT: return query_port(&a);
	case IB_USER_VERBS_CMD_ALLOC_PD: return create_domain(d, &a);
	case IB_USER_VERBS_CMD_REG_MR: return register_memory(d, c, &a);
	case IB_USER_VERBS_CMD_CREATE_AH: return create_handle(d, c, &a);
	case IB_USER_VERBS_CMD_CREATE_CQ: return create_completion_queue(d, c, &a);
	case IB_USER_VERBS_CMD_CREATE_QP: return create_queue_pair(d, c, &a);
	case IB_USER_VERBS_CMD_MODIFY_QP: return modify_queue_pair(d, c);
	case IB_USER_VERBS_CMD_DEALLOC_PD: return destroy(d, DOMAIN, ((const struct ib_uverbs_dealloc_pd *)c)->pd_handle);
	case IB_USER_VERBS_CMD_DEREG_MR: return destroy(d, REGISTRATION, ((const struct ib_uverbs_dereg_mr *)c)->mr_handle);
	case IB_USER_VERBS_CMD_DESTROY_AH: return destroy(d, HANDLE, ((const struct ib_uverbs_destroy_ah *)c)->ah_handle);
	case IB_USER_VERBS_CMD_DESTROY_CQ: return destroy(d, COMPLETION_QUEUE, ((const struct ib_uverbs_destroy_cq *)c)->cq_handle);
	case IB_USER_VERBS_CMD_DESTROY_QP: return destroy(d, QUEUE_PAIR, ((const struct ib_uverbs_destroy_qp *)c)->qp_handle);
	}
	fprintf(stderr, "efatest: the stand-in has no command %#x\n", head->command);
	return EOPNOTSUPP;
}
