// The calls that only EFA needs. All others are those of package verbs, which is linked into the same program.
#pragma once
#include "../rdma/verbs/shim.h"
#include "abi.h"

struct kv_efa_read {
	struct kv_ah *ah;
	uint64_t from, to;
	uint32_t qp_num, rkey, lkey, bytes;
};

// kv_efa_load loads libefa for the whole process. It returns 0, or -1 with the reason in text, a buffer of n bytes.
int kv_efa_load(const char *path, char *text, size_t n);

// The other functions return 0 or an errno.
int kv_efa_query(struct kv_context *context, struct kv_efa_device_attr *attr);
int kv_efa_create_ah(struct kv_pd *pd, const uint8_t *gid, struct kv_ah **ah);
int kv_efa_destroy_ah(struct kv_ah *ah);
int kv_efa_create_qp(struct kv_pd *pd, struct kv_cq *cq, uint32_t depth, struct kv_qp **qp);

// kv_efa_start_qp makes a new queue pair ready to read and to answer.
int kv_efa_start_qp(struct kv_qp *qp);

// kv_efa_post posts n reads. Each of them gets a completion.
int kv_efa_post(struct kv_qp *qp, const struct kv_efa_read *reads, size_t n);
