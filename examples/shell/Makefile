out/count: out/main.o out/count.o
	$(CC) -o $@ $^

out/%.o: src/%.c src/count.h
	mkdir -p out
	$(CC) -c -o $@ $<
