"""Spares decode the tokenizer: prefill's answer has the prompt's tokens, sealed under the cluster's key.

Decode still renders its own request. It takes the tokens only if the seal proves that a server of the cluster has made them by the
same call, with the same arguments and the same tokenizer. In every other case it tokenizes. All of this runs in vLLM's HTTP process.

    hooks        wraps vLLM's calls that make tokens, and says what each one's tokens depend on
    handover     follows one request, and counts what decode did
    field        seals and opens the field of the answer
    fingerprint  identifies a tokenizer
    keys         follows the keys, which the program kvferry derives
"""
