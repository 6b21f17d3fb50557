"""The name by which SGLang's command line knows the transfer backend."""

BACKEND = "kvferry"

# The steps of SGLang's handling of flags that admit a feature by the backend's name. They admit decode context parallelism,
# DeepSeek-V4.1 with DSpark, and context-parallel ranks that divide the state or the layers; and some of what `flags.check` refuses.
BY_NAME = "handle_pd_disaggregation", "handle_model_specific_adjustments", "handle_context_parallelism"
