// Asserts that abi.h matches the headers of libibverbs and libefa. TestABI compiles this file.
#include <infiniband/efadv.h>
#include "../abi.h"

#define FIELD(a, b, f) \
	_Static_assert(offsetof(struct a, f) == offsetof(struct b, f), "offset of " #a "." #f); \
	_Static_assert(sizeof(((struct a *)0)->f) == sizeof(((struct b *)0)->f), "size of " #a "." #f)
#define VALUE(prefix, name) _Static_assert((int)KV_##name == (int)prefix##_##name, #name)

FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, send_cq);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, recv_cq);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, cap);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, qp_type);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, sq_sig_all);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, comp_mask);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, pd);
FIELD(kv_qp_init_attr_ex, ibv_qp_init_attr_ex, send_ops_flags);

FIELD(kv_qp_ex, ibv_qp_ex, wr_flags);
FIELD(kv_qp_ex, ibv_qp_ex, wr_rdma_read);
FIELD(kv_qp_ex, ibv_qp_ex, wr_set_ud_addr);
FIELD(kv_qp_ex, ibv_qp_ex, wr_set_sge);
FIELD(kv_qp_ex, ibv_qp_ex, wr_start);
FIELD(kv_qp_ex, ibv_qp_ex, wr_complete);

FIELD(kv_efa_qp_init_attr, efadv_qp_init_attr, comp_mask);
FIELD(kv_efa_qp_init_attr, efadv_qp_init_attr, driver_qp_type);
FIELD(kv_efa_device_attr, efadv_device_attr, device_caps);
FIELD(kv_efa_device_attr, efadv_device_attr, max_rdma_size);

VALUE(IBV, QPT_DRIVER);
VALUE(IBV, QP_QKEY);
VALUE(IBV, QP_INIT_ATTR_PD);
VALUE(IBV, QP_INIT_ATTR_SEND_OPS_FLAGS);
VALUE(IBV, QP_EX_WITH_RDMA_READ);
VALUE(EFADV, QP_DRIVER_TYPE_SRD);
VALUE(EFADV, DEVICE_ATTR_CAPS_RDMA_READ);
