//go:build cgo && linux && !kvferry_portable

#include "shim.h"
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>

enum {
	PORT = 1,      // a card has no other
	QKEY = 0x4b56, // equal on all nodes; one with the highest bit set needs privileges
};

#define FUNCTIONS(X) \
	X(int, efadv_query_device, (struct kv_context *, struct kv_efa_device_attr *, uint32_t)) \
	X(struct kv_qp *, efadv_create_qp_ex, (struct kv_context *, struct kv_qp_init_attr_ex *, struct kv_efa_qp_init_attr *, uint32_t)) \
	X(struct kv_qp_ex *, ibv_qp_to_qp_ex, (struct kv_qp *)) \
	X(struct kv_ah *, ibv_create_ah, (struct kv_pd *, struct kv_ah_attr *)) \
	X(int, ibv_destroy_ah, (struct kv_ah *))

static struct library {
#define MEMBER(result, name, arguments) result(*name) arguments;
	FUNCTIONS(MEMBER)
} lib;

int kv_efa_load(const char *path, char *text, size_t n)
{
	// Loading registers libefa with libibverbs, so it must stay even if it is too old.
	void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL | RTLD_NODELETE);
	if (!handle) {
		snprintf(text, n, "%s", dlerror());
		return -1;
	}
	struct library found;
	// dlsym also searches libibverbs, on which libefa depends, and takes a symbol's default version.
#define FIND(result, name, arguments) \
	found.name = (result(*) arguments)dlsym(handle, #name); \
	if (!found.name) { \
		snprintf(text, n, "%s has no %s", path, #name); \
		dlclose(handle); \
		return -1; \
	}
	FUNCTIONS(FIND)
	lib = found;
	dlclose(handle);
	return 0;
}

// made returns 0 if a constructor succeeded, and otherwise an errno.
static int made(const void *thing) { return thing ? 0 : errno ? errno : EIO; }

int kv_efa_query(struct kv_context *context, struct kv_efa_device_attr *attr) { return lib.efadv_query_device(context, attr, sizeof *attr); }

int kv_efa_create_ah(struct kv_pd *pd, const uint8_t *gid, struct kv_ah **ah)
{
	struct kv_ah_attr attr = {.is_global = 1, .port_num = PORT};
	memcpy(attr.dgid, gid, sizeof attr.dgid);
	errno = 0;
	*ah = lib.ibv_create_ah(pd, &attr);
	return made(*ah);
}

int kv_efa_destroy_ah(struct kv_ah *ah) { return lib.ibv_destroy_ah(ah); }

int kv_efa_create_qp(struct kv_pd *pd, struct kv_cq *cq, uint32_t depth, struct kv_qp **qp)
{
	struct kv_qp_init_attr_ex attr = {
		.send_cq = cq,
		.recv_cq = cq,
		.cap = {.max_send_wr = depth, .max_recv_wr = 1, .max_send_sge = 1, .max_recv_sge = 1},
		.qp_type = KV_QPT_DRIVER,
		.sq_sig_all = 1,
		.comp_mask = KV_QP_INIT_ATTR_PD | KV_QP_INIT_ATTR_SEND_OPS_FLAGS,
		.pd = pd,
		.send_ops_flags = KV_QP_EX_WITH_RDMA_READ,
	};
	struct kv_efa_qp_init_attr srd = {.driver_qp_type = KV_QP_DRIVER_TYPE_SRD};
	errno = 0;
	*qp = lib.efadv_create_qp_ex(cq->context, &attr, &srd, sizeof srd);
	return made(*qp);
}

int kv_efa_start_qp(struct kv_qp *qp)
{
	static const int required[] = {
		[KV_QPS_INIT] = KV_QP_PKEY_INDEX | KV_QP_PORT | KV_QP_QKEY,
		[KV_QPS_RTR] = 0,
		[KV_QPS_RTS] = KV_QP_SQ_PSN,
	};
	int error = 0;
	for (int state = KV_QPS_INIT; state <= KV_QPS_RTS && !error; state++) {
		struct kv_qp_attr attr = {.qp_state = state, .port_num = PORT, .qkey = QKEY};
		error = kv_modify_qp(qp, &attr, KV_QP_STATE | required[state]);
	}
	return error;
}

int kv_efa_post(struct kv_qp *qp, const struct kv_efa_read *reads, size_t n)
{
	struct kv_qp_ex *x = lib.ibv_qp_to_qp_ex(qp);
	x->wr_start(x);
	for (const struct kv_efa_read *r = reads; r < reads + n; r++) {
		x->wr_flags = KV_SEND_SIGNALED;
		x->wr_rdma_read(x, r->rkey, r->from);
		x->wr_set_sge(x, r->lkey, r->to, r->bytes);
		x->wr_set_ud_addr(x, r->ah, r->qp_num, QKEY);
	}
	return x->wr_complete(x);
}
