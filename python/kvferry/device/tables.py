"""The tables of orders, as Order and Sum in engine.proto describe them."""

import struct

LINE = 256  # bytes of a row that share a factor in a sum
PIECE = struct.Struct("<11Q")
SUM_UNIT = struct.Struct("<2I")
RESULT = struct.Struct("<2Q")  # of a piece: its sum, and the bytes that were read
