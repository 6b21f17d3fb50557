// Asks a card for more than the provider does, prints the answers, and keeps its objects until its input ends.
#include <infiniband/efadv.h>
#include <stdio.h>

int main(void)
{
	static char memory[2];
	struct ibv_context *card = ibv_open_device(ibv_get_device_list(NULL)[0]);
	struct ibv_pd *domain = ibv_alloc_pd(card);
	struct ibv_mr *writable = ibv_reg_mr(domain, memory, 1, IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_WRITE);

	struct ibv_mr *first = ibv_reg_mr(domain, memory, 1, IBV_ACCESS_REMOTE_READ);
	uint32_t key = first->rkey;
	ibv_dereg_mr(first);
	struct ibv_mr *second = ibv_reg_mr(domain, memory + 1, 1, IBV_ACCESS_REMOTE_READ);

	struct ibv_cq *completions = ibv_create_cq(card, 1, NULL, NULL, 0);
	struct ibv_qp_init_attr wanted = {.send_cq = completions, .recv_cq = completions, .cap = {1, 1, 1, 1}, .qp_type = IBV_QPT_DRIVER};
	int pairs = 0;
	while (efadv_create_driver_qp(domain, &wanted, EFADV_QP_DRIVER_TYPE_SRD))
		pairs++;

	printf("remote writes %s, key %s, %d queue pairs\n", writable ? "allowed" : "refused", second->rkey == key ? "reused" : "new", pairs);
	fflush(stdout);
	getchar();
}
