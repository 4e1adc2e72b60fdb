"""The stored data of every release keeps opening."""
