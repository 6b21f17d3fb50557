"""Downloads a model from the Hugging Face Hub, and prints its folder: python -m serve.download MODEL

It runs in the engine's environment. Without a network, it finds a model that was downloaded before.
"""

import sys

from huggingface_hub import snapshot_download

# Repositories often hold the weights in further formats.
WANTED = ["*.json", "*.safetensors", "*.txt", "*.model", "*.tiktoken", "*.jinja"]

if __name__ == "__main__":
    try:
        print("\n" + str(snapshot_download(sys.argv[1], allow_patterns=WANTED, ignore_patterns=["*/*"])))
    except Exception as error:  # the library's errors have no common base
        sys.exit(f"\n{type(error).__name__}: {error}")
