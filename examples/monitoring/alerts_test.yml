# promtool test rules alerts_test.yml
# In each test the job "kvferry" has the fault. The job "healthy" does not have it, and must raise no alert.
rule_files: [alerts.yml]
tests:
  - name: KVFerryNodeDown
    interval: 1m
    input_series:
      - {series: 'up{job="kvferry",instance="died"}', values: 1x120 0x10}
      - {series: 'up{job="kvferry",instance="unreachable"}', values: 0x130}
      - {series: 'up{job="kvferry",instance="loading"}', values: _x15 0x115}
      - {series: 'up{job="healthy"}', values: 1x130}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 124m
        exp_samples: [{labels: '{alertname="KVFerryNodeDown",job="kvferry"}', value: 2}]

  - name: KVFerryServerLost
    interval: 1m
    input_series:
      - {series: 'kvferry_lost_servers_total{job="kvferry"}', values: 0x20 1x20}
      - {series: 'kvferry_lost_servers_total{job="healthy"}', values: 0 79x40}
    promql_expr_test:
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryServerLost",job="kvferry",severity="warning"}', value: 1}]

  - name: KVFerryNoPartner, for requests that fail
    interval: 1m
    input_series:
      - {series: 'kvferry_engine_enrolled{job="kvferry",instance="unfit",role="prefill"}', values: 1x40}
      - {series: 'kvferry_pair_ready{job="kvferry",instance="unfit"}', values: 0x40}
      - {series: 'kvferry_room_failures_total{job="kvferry",instance="unfit",class="mismatch"}', values: 0x2 1x38}
      - {series: 'kvferry_engine_enrolled{job="kvferry",instance="unasked",role="decode"}', values: 1x40}
      - {series: 'kvferry_engine_enrolled{job="healthy",instance="paired",role="prefill"}', values: 1x40}
      - {series: 'kvferry_pair_ready{job="healthy",instance="paired"}', values: 0x40}
      - {series: 'kvferry_pair_ready{job="healthy",instance="paired",decode="d"}', values: 1x40}
      - {series: 'kvferry_room_failures_total{job="healthy",instance="paired",class="mismatch"}', values: 0x2 1x38}
      - {series: 'kvferry_engine_enrolled{job="healthy",instance="replaced",role="decode"}', values: 1x40}
      - {series: 'kvferry_rooms_total{job="healthy",instance="replaced"}', values: 9x40}
      - {series: 'kvferry_room_failures_total{job="healthy",instance="replaced",class="caller"}', values: 0x2 1x38}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KVFerryNoPartner",job="kvferry"}', value: 1}]

  - name: KVFerryNoPartner, for a role that is gone
    interval: 1m
    input_series:
      - {series: 'kvferry_engine_enrolled{job="kvferry",instance="left",role="prefill"}', values: 1x40}
      - {series: 'kvferry_rooms_total{job="kvferry",instance="left"}', values: 9x40}
      - {series: 'kvferry_engine_enrolled{job="healthy",instance="new",role="decode"}', values: 1x40}
      - {series: 'kvferry_gossip_members{job="healthy",instance="new"}', values: 2x40}
      - {series: 'kvferry_rooms_total{job="healthy",instance="new"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KVFerryNoPartner",job="kvferry"}', value: 1}]

  - name: KVFerrySlowPath
    interval: 1m
    input_series:
      - {series: 'kvferry_pair_fell_back{job="kvferry",prefill="p",decode="d"}', values: 1x40}
      - {series: 'kvferry_pair_fell_back{job="healthy",prefill="p",decode="d"}', values: 0x27 1x1 0x10}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: [{labels: '{alertname="KVFerrySlowPath",job="kvferry"}', value: 1}]

  - name: KVFerryServerSilent
    interval: 1m
    input_series:
      - {series: 'kvferry_engine_silent{job="kvferry",role="decode",engine="d"}', values: 1x40}
      - {series: 'kvferry_engine_silent{job="healthy",role="decode",engine="d"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KVFerryServerSilent",job="kvferry"}', value: 1}]

  - name: KVFerryNodeStuck
    interval: 1m
    input_series:
      - {series: 'kvferry_node_responsive{job="kvferry"}', values: 0x40}
      - {series: 'kvferry_node_responsive{job="healthy"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryNodeStuck",job="kvferry"}', value: 1}]

  - name: KVFerryNoCachesArrive
    interval: 1m
    input_series:
      - {series: 'kvferry_room_failures_total{job="kvferry",role="decode",class="mismatch"}', values: 0+1x40}
      - {series: 'kvferry_room_failures_total{job="healthy",role="decode",class="mismatch"}', values: 0+1x40}
      - {series: 'kvferry_rooms_total{job="kvferry",role="decode",outcome="complete"}', values: 0x40}
      - {series: 'kvferry_rooms_total{job="healthy",role="decode",outcome="complete"}', values: 0+60x40}
      - {series: 'vllm:kvferry_failures_total{job="kvferry",instance="vllm",cause="not-paired"}', values: 0+1x40}
      - {series: 'vllm:kvferry_failures_total{job="healthy",instance="vllm",cause="aborted"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryNoCachesArrive",job="kvferry"}', value: 2}]

  - name: KVFerryOtherBackend
    interval: 1m
    input_series:
      - {series: 'vllm:kvferry_failures_total{job="kvferry",instance="vllm",cause="other-backend"}', values: 0+60x40}
      - {series: 'vllm:kvferry_failures_total{job="healthy",instance="vllm",cause="other-backend"}', values: 0+60x10 600x29}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryOtherBackend",job="kvferry"}', value: 1}]

  - name: KVFerryTransfersFailing
    interval: 1m
    input_series:
      - {series: 'kvferry_room_failures_total{job="kvferry",role="decode",class="network"}', values: 0+60x40}
      - {series: 'kvferry_room_failures_total{job="healthy",role="decode",class="network"}', values: 0+0x40}
      - {series: 'kvferry_room_failures_total{job="kvferry",role="decode",class="caller"}', values: 0+60x40}
      - {series: 'kvferry_room_failures_total{job="healthy",role="decode",class="caller"}', values: 0+60x40}
      - {series: 'kvferry_rooms_total{job="kvferry",role="decode",outcome="complete"}', values: 0+600x40}
      - {series: 'kvferry_rooms_total{job="healthy",role="decode",outcome="complete"}', values: 0+600x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryTransfersFailing",job="kvferry"}', value: 1}, {labels: '{alertname="KVFerryLinkDead",job="kvferry"}', value: 1}]

  - name: KVFerryRequestsLate
    interval: 1m
    input_series:
      - {series: 'kvferry_room_failures_total{job="kvferry",role="decode",class="late"}', values: 0+60x40}
      - {series: 'kvferry_room_failures_total{job="healthy",role="decode",class="late"}', values: 0+0x40}
      - {series: 'kvferry_rooms_total{job="kvferry",role="decode",outcome="complete"}', values: 0+600x40}
      - {series: 'kvferry_rooms_total{job="healthy",role="decode",outcome="complete"}', values: 0+600x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryRequestsLate",job="kvferry"}', value: 1}]

  - name: KVFerryOutOfCapacity
    interval: 1m
    input_series:
      - {series: 'kvferry_rank_failures_total{job="kvferry",class="capacity"}', values: 0+60x40}
      - {series: 'kvferry_rank_failures_total{job="healthy",class="capacity"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryOutOfCapacity",job="kvferry"}', value: 1}]

  - name: KVFerryRequestsMismatched
    interval: 1m
    input_series:
      - {series: 'kvferry_rank_failures_total{job="kvferry",class="mismatch"}', values: 0+60x40}
      - {series: 'kvferry_rank_failures_total{job="healthy",class="mismatch"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryRequestsMismatched",job="kvferry"}', value: 1}]

  - name: KVFerryCacheCorrupt
    interval: 1m
    input_series:
      - {series: 'kvferry_verified_rooms_total{job="kvferry",result="different"}', values: 0x29 1x10}
      - {series: 'kvferry_verified_rooms_total{job="kvferry",result="different",path="ring"}', values: _x29 1x10} # before its first scrape
      - {series: 'kvferry_verified_rooms_total{job="healthy",result="different"}', values: 1x40}
      - {series: 'kvferry_verified_rooms_total{job="healthy",result="equal"}', values: 0+60x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryCacheCorrupt",job="kvferry"}', value: 2}]

  - name: KVFerryPairNotReady
    interval: 1m
    input_series:
      - {series: 'kvferry_pair_ready{job="kvferry",prefill="p",decode="d"}', values: 0x40}
      - {series: 'kvferry_pair_ready{job="healthy",prefill="p",decode="d"}', values: 0x40}
      - {series: 'kvferry_pair_mismatched{job="kvferry",prefill="p",decode="d"}', values: 0x40}
      - {series: 'kvferry_pair_mismatched{job="healthy",prefill="p",decode="d"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryPairNotReady",job="kvferry"}', value: 1}]

  - name: KVFerryLinkDead
    interval: 1m
    input_series:
      - {series: 'kvferry_links{job="kvferry",instance="firewall",state="connecting"}', values: 1x40}
      - {series: 'kvferry_room_failures_total{job="kvferry",instance="mtu",class="network"}', values: 0+1x40}
      - {series: 'kvferry_links{job="healthy",instance="idle",state="idle"}', values: 9x40}
      - {series: 'kvferry_links{job="healthy",instance="rollout",state="connecting"}', values: 1x9 0 1x9 0 1x9}
      - {series: 'kvferry_links{job="healthy",instance="rollout",state="down"}', values: 1x40}
      - {series: 'kvferry_room_failures_total{job="healthy",instance="rollout",class="peer"}', values: 0+1x40}
      - {series: 'kvferry_room_failures_total{job="healthy",instance="mended",class="network"}', values: 0x14 0+9x5 45x20}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryLinkDead",job="kvferry"}', value: 2}]

  - name: KVFerryPagesQuarantined
    interval: 1m
    input_series:
      - {series: 'kvferry_engine_quarantined_pages{job="kvferry",engine="d"}', values: 8x40}
      - {series: 'kvferry_engine_quarantined_pages{job="healthy",engine="d"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryPagesQuarantined",job="kvferry"}', value: 1}]

  - name: KVFerryLinksFlapping
    interval: 1m
    input_series:
      - {series: 'kvferry_fences_total{job="kvferry"}', values: 0+60x40}
      - {series: 'kvferry_fences_total{job="healthy"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryLinksFlapping",job="kvferry"}', value: 1}]

  - name: KVFerryGossipUnhealthy
    interval: 1m
    input_series:
      - {series: 'kvferry_gossip_health_score{job="kvferry"}', values: 3x40}
      - {series: 'kvferry_gossip_health_score{job="healthy"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryGossipUnhealthy",job="kvferry"}', value: 1}]

  - name: KVFerryUnexpectedTraffic
    interval: 1m
    input_series:
      - {series: 'kvferry_forged_messages_total{job="kvferry"}', values: 0+60x40}
      - {series: 'kvferry_forged_messages_total{job="healthy"}', values: 0+0x40}
      - {series: 'kvferry_refused_data_total{job="kvferry"}', values: 0+0x40}
      - {series: 'kvferry_refused_data_total{job="healthy"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryUnexpectedTraffic",job="kvferry"}', value: 1}]

  - name: KVFerryBug
    interval: 1m
    input_series:
      - {series: 'kvferry_actor_panics_total{job="kvferry"}', values: 0+0x40}
      - {series: 'kvferry_actor_panics_total{job="healthy"}', values: 0+0x40}
      - {series: 'kvferry_rank_failures_total{job="kvferry",class="bug"}', values: 0x20 1x20}
      - {series: 'kvferry_rank_failures_total{job="healthy",class="bug"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryBug",job="kvferry"}', value: 1}]

  - name: KVFerryReportsLost
    interval: 1m
    input_series:
      - {series: 'kvferry_lost_reports_total{job="kvferry"}', values: 0+60x40}
      - {series: 'kvferry_lost_reports_total{job="healthy"}', values: 0+0x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KVFerryReportsLost",job="kvferry"}', value: 1}]
