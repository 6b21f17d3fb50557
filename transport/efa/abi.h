// What EFA needs of libibverbs and libefa, beyond the declarations of package verbs. TestABI compares it with the headers.
#pragma once
#include "../rdma/verbs/abi.h"
#include <pthread.h>

struct kv_ah;

struct kv_qp_init_attr_ex { // struct ibv_qp_init_attr_ex
	void *qp_context;
	struct kv_cq *send_cq;
	struct kv_cq *recv_cq;
	struct kv_srq *srq;
	struct kv_qp_cap cap;
	int qp_type;
	int sq_sig_all;
	uint32_t comp_mask;
	struct kv_pd *pd;
	uint64_t unused[7];
	uint64_t send_ops_flags;
};

struct kv_qp_ex { // the head of struct ibv_qp_ex
	struct kv_qp qp;
	pthread_mutex_t mutex; // its size depends on the architecture
	pthread_cond_t cond;
	uint32_t events_completed;
	uint64_t comp_mask;
	uint64_t wr_id;
	unsigned int wr_flags;
	void *ops_before_read[4];
	void (*wr_rdma_read)(struct kv_qp_ex *, uint32_t rkey, uint64_t from);
	void *ops_before_addr[6];
	void (*wr_set_ud_addr)(struct kv_qp_ex *, struct kv_ah *, uint32_t qp_num, uint32_t qkey);
	void *ops_before_sge[3];
	void (*wr_set_sge)(struct kv_qp_ex *, uint32_t lkey, uint64_t to, uint32_t bytes);
	void *wr_set_sge_list;
	void (*wr_start)(struct kv_qp_ex *);
	int (*wr_complete)(struct kv_qp_ex *);
};

// libefa's calls take the size of these two, so its newer versions accept them.
struct kv_efa_qp_init_attr { // struct efadv_qp_init_attr
	uint64_t comp_mask;
	uint32_t driver_qp_type;
	uint8_t reserved[4];
};

struct kv_efa_device_attr { // struct efadv_device_attr
	uint64_t comp_mask;
	uint32_t unused[4];
	uint32_t device_caps;
	uint32_t max_rdma_size;
};

enum {
	KV_QPT_DRIVER = 0xff,
	KV_QP_QKEY = 1 << 6,
	KV_QP_INIT_ATTR_PD = 1 << 0,
	KV_QP_INIT_ATTR_SEND_OPS_FLAGS = 1 << 6,
	KV_QP_EX_WITH_RDMA_READ = 1 << 4,
	KV_QP_DRIVER_TYPE_SRD = 0,
	KV_DEVICE_ATTR_CAPS_RDMA_READ = 1 << 0,
};
